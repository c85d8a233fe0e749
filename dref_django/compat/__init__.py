"""Keeps programs of earlier releases running. docs/reference/old_names.md lists what is here.

- `modules.py`, `members.py`, `arguments.py`: old import paths, methods and arguments, forwarded to today's;
- `hot_counter.py`: `Counter(stripes=)`;  `stripes.py`: adds stored stripes into their counter;
- `templates.py`: `{{ visits.value }}`;  `serializers.py`: ref fields in `serializers.serialize()`;
- `checks.py`: finds what cannot be forwarded.

The main code reaches this package through `core/deprecation.py`.
"""
