"""Creates the permissions and the app's tables. The `.sql` files are the PostgreSQL back end's schema.

What a released migration makes never changes: a change gets a new one.
"""
