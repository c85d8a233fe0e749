"""Fills in the admin's forms as a browser does."""

from html.parser import HTMLParser


def _as_parsed(text):
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\0", "\ufffd")


class Form(HTMLParser):
    """What the page's forms of values would send. Inputs are found by their labels."""

    def __init__(self, response):
        super().__init__()
        self.data, self._names, self._labels, self._boxes = {}, {}, {}, set()
        self.boxes = {}
        """The values of each group of checkboxes, ticked or not."""
        self._open, self._in_form = None, False
        self.feed(response.content.decode())

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        if tag == "form":
            self._in_form = "novalidate" in attrs
        if not self._in_form:
            return
        name = attrs.get("name")
        self._names[attrs.get("id")] = name
        if attrs.get("type") == "radio":
            self.data |= {name: attrs["value"]} if "checked" in attrs else {}
        elif attrs.get("type") == "checkbox" and "value" in attrs:
            self.boxes.setdefault(name, []).append(attrs["value"])
            self.data.setdefault(name, []).extend([attrs["value"]] if "checked" in attrs else [])
        elif attrs.get("type") == "checkbox":
            self._boxes.add(name)
            self.data |= {name: "on"} if "checked" in attrs else {}
        elif tag == "input" and name:
            text = _as_parsed(attrs.get("value", ""))
            self.data[name] = text.replace("\n", "\r\n" if attrs.get("type") == "hidden" else "")
        elif tag in ("textarea", "select", "label"):
            self._open = (tag, name or attrs.get("for"))
        elif tag == "option" and ("selected" in attrs or self._open[1] not in self.data):
            self.data[self._open[1]] = attrs["value"]

    def handle_data(self, text):
        tag, name = self._open or (None, None)
        if tag == "label":
            self._labels[text.strip().removesuffix(":")] = name
        elif tag == "textarea":
            self.data[name] = _as_parsed(text).removeprefix("\n").replace("\n", "\r\n")

    def handle_endtag(self, tag):
        if self._open and tag == self._open[0]:
            self._open = None

    def __getitem__(self, label):
        return self.data.get(self._names[self._labels[label]])

    def edited(self, entries):
        data = dict(self.data)
        for label, text in entries.items():
            name = self._names[self._labels[label]]
            data.pop(name, None)
            if text is not False:
                data[name] = "on" if text is True else text
        return data
