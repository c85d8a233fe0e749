"""What a process remembers of names: at least the latest 50,000, and not all for ever."""

from dref_django.fields.lifecycle.name_marks import NameMarks


def test_keeps_the_latest_50_000_names_and_drops_old_ones():
    marks = NameMarks()
    for number in range(170_000):
        marks.set(f"row:{number}", number % 256)
    assert all(marks.get(f"row:{number}") == number % 256 for number in range(120_000, 170_000))
    assert all(marks.get(f"row:{number}") is None for number in range(1000))


def test_a_change_of_one_name_leaves_the_others():
    marks, names = NameMarks(), [f"row:{number}" for number in range(3000)]
    for name in names:
        marks.set(name, 1)
    for name in names[::3]:
        marks.forget(name)
    marks.set_all(2)
    for name in names[1::3]:
        marks.set(name, 3)
    assert [marks.get(name) for name in names] == [None, 3, 2] * 1000
