"""The template tags, one kind per module. `templatetags/dref.py` registers them.

elements    what all tags share: their ref argument, what an element carries, attributes
values      dref, dref_flag
progress    dref_progress
if_flag     if_flag
charts      dref_chart
page        dref_status, dref_script
"""
