"""The template tags, one kind per module. `templatetags/dref.py` registers them.

elements    what all tags share: their ref argument, what an element carries, attributes
values      dref, dref_flag
progress    dref_progress
if_flag     if_flag
blocks      dref_block
charts      dref_chart; series_charts has its part for series
page        dref_status, dref_script, dref_ticket
"""
