"""What projects write, in the three usual forms."""

import pytest
from django.test import SimpleTestCase, TestCase

from dref_django import Counter, Flag, Limit, Log, lock
from tests.fields.shop.models import Article

visits = Counter("visits")
maintenance = Flag("maintenance")
logins = Limit("logins", "1/d")
orders = Log("orders", type=int)


class ArticleTests(TestCase):
    article: Article

    @classmethod
    def setUpTestData(cls) -> None:
        cls.article = Article.objects.create(title="a", views=7)

    def test_reads_what_its_class_has_set_up(self) -> None:
        assert Article.objects.get().views.get() == 7
        self.article.views.increment()

    def test_sees_nothing_of_the_other_test(self) -> None:
        assert self.article.views.get() == 7
        self.article.views.increment()


class OtherArticleTests(TestCase):
    def test_new_row_with_an_old_key_starts_at_its_default(self) -> None:
        assert Article.objects.create(title="b").views.get() == 0


class FlagTests(SimpleTestCase):
    def test_switches_a_flag(self) -> None:
        assert not maintenance.peek()
        assert visits.increment() == 1
        assert orders.read() == []
        orders.append(1)
        assert logins.take()
        assert not logins.take()
        assert lock("left", timeout=0).acquire()
        maintenance.set(True)
        with lock("report", timeout=0):
            assert maintenance.peek()

    test_switches_it_again = test_switches_a_flag


@pytest.mark.django_db
@pytest.mark.parametrize("times", [1, 2])
def test_function_starts_from_nothing(times: int) -> None:
    assert visits.increment() == 1
    assert not maintenance.get()
    maintenance.set(True)
