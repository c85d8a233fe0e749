"""A project's own formats, with every format character that Django has."""

DATE_FORMAT = r"b c d D E F j l L m M n N o r S t U w W y Y z \d\a\y"
TIME_FORMAT = "a A e f g G h H i O P s T u Z"
DATETIME_FORMAT = f"{DATE_FORMAT} | {TIME_FORMAT} I"
DECIMAL_SEPARATOR = "\N{MIDDLE DOT}"
THOUSAND_SEPARATOR = "<'>"
NUMBER_GROUPING = (3, 2, 0)
