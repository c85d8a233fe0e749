"""The inspector's tabs beside the list of refs, with one file for each page."""
