"""Brings stored values along when their model, field or class gets another name.

- `moves.py`: moves values from one name to another, while both may be written;
- `history.py`: reads from the migrations what each field was called;
- `migrating.py`: moves the values during `migrate`;
- `unclaimed.py`: finds values under a name that nothing has;
- `by_hand.py`: the moves for `manage.py dref rename OLD NEW`.
"""
