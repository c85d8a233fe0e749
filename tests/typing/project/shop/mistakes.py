"""What a project gets wrong. Each marked line must be reported by the type checkers that it names, and no other."""

from .locking import report
from .models import Article
from .refs import Limits, clicks, limits, maintenance, queue, visits


def forgotten_value(article: Article) -> int:
    if maintenance:  # error: pyright
        return "off"  # error: mypy pyright
    if not article.featured:  # error: pyright
        return "plain"  # error: mypy pyright
    if visits > 3:  # error: mypy pyright
        return "many"  # error: mypy pyright
    maintenance.roll_out(persent=10)  # error: mypy pyright
    int(visits)  # error: mypy pyright
    return "the end"  # error: mypy pyright


def wrong_types(article: Article) -> None:
    limits.set({"beta": True})  # error: mypy pyright
    limits.update(lambda now: now.percent)  # error: mypy pyright
    limits.get().percents  # error: mypy pyright
    queue.set([1])  # error: mypy pyright
    visits.increment("1")  # error: mypy pyright
    visits.on_commit().decrement(floor=0)  # error: mypy pyright
    clicks.increment() + 1  # error: mypy pyright
    article.views.toggle()  # error: mypy pyright
    article.views = "many"  # error: mypy pyright
    article.note.get().upper()  # error: mypy pyright
    article.state.set("gone")  # error: mypy pyright
    report().upper()  # error: mypy pyright
    Limits(percents=1)  # error: mypy pyright
