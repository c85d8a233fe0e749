"""Presses the buttons in the table of a ref's history."""


def revert(client, page, row):
    """Sends what the row's button sends, even if it is disabled."""
    change = page.context["changes"][row]
    data = {"revert": change["record"].when.isoformat()}
    if "switch" in page.context:
        return client.post(page.request["PATH_INFO"], data | {"seen": page.context["switch"].seen}, follow=True)
    data["version"] = page.context["version"]
    if change["resets"]:
        return client.post(page.context["removal"], data, follow=True)
    return client.post(page.context["here"], data | {"value": change["revert"]}, follow=True)
