from dref_django import DRef

banner = DRef("banner", default="")


@banner.on_change
def note(change):
    """The first request starts it, and so loads the backend."""
