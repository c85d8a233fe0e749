"""Each kind of ref field beside a column, and what projects do with them."""
