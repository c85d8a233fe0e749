"""What an edit form does with a value that its `initial` proposes for a ref field."""

import pytest
from asgiref.sync import async_to_sync
from django.forms import model_to_dict, modelform_factory

from dref_django.backends import get_backend
from tests.fields.counted import sent
from tests.fields.shop.models import Article, Offer
from tests.fields.submitted import untouched
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.django_db(transaction=True)
StockForm = modelform_factory(Article, fields=["stock"])
REMEDY = "show_hidden_initial"


def accepted(form_class=StockForm, **entries):
    """Returns the submitted form of a page that proposed a stock of 50."""
    data = untouched(form_class(instance=Article.objects.get(), initial={"stock": 50}))
    return form_class(data | entries, instance=Article.objects.get(), initial={"stock": 50})


@pytest.fixture(autouse=True)
def _debug(settings):
    settings.DEBUG = True


@pytest.fixture
def stock(memory):
    return Article.stock.at(Article.objects.create(stock=10).pk)


def test_warning_names_the_field_and_the_remedy(stock, caplog):
    accepted().save()
    (message,) = caplog.messages
    assert "shop.Article.stock" in message
    assert REMEDY in message
    assert stock.get() == 10


def test_without_debug_nothing_is_read_or_logged(stock, settings, caplog):
    settings.DEBUG = False
    form = accepted()
    with sent(get_backend()) as batches:
        form.save()
    assert (batches, caplog.messages) == ([], [])


@pytest.mark.parametrize("entry", [50, 40])
def test_remedy_saves_the_value(stock, caplog, entry):
    class Restocking(StockForm):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.fields["stock"].show_hidden_initial = False

    accepted(Restocking, stock=entry).save()
    assert (stock.get(), caplog.messages) == (entry, [])


def test_outdated_copy_undoes_no_sale(stock):
    copy = model_to_dict(Article.objects.get())
    stock.decrement()
    data = untouched(StockForm(instance=Article.objects.get(), initial=copy))
    StockForm(data, instance=Article.objects.get(), initial=copy).save()
    assert stock.get() == 9


def test_no_warning_without_a_proposal(memory, caplog):
    form_class = modelform_factory(Offer, fields="__all__")
    Offer.objects.create(title="a\r\nb", remark="")
    form_class(untouched(form_class(instance=Offer.objects.get())), instance=Offer.objects.get()).save()
    assert caplog.messages == []


def test_no_warning_if_an_assigned_value_is_saved(stock, caplog):
    form = accepted()
    form.instance.stock = 7
    form.save()
    assert (stock.get(), caplog.messages) == (7, [])


def test_form_stays_valid_on_an_event_loop(request):
    async def is_valid(form):
        return form.is_valid()

    with installed(make("redis", request)):
        Article.objects.create()
        assert async_to_sync(is_valid)(accepted())


def test_form_stays_valid_if_the_backend_goes_down(request):
    with RedisServer() as server:
        with installed(make("redis", request, options={"URL": server.url})):
            Article.objects.create()
            form = accepted()
        server.stop()
        with installed(make("redis", request, options={"URL": server.url}, timeout=0.1)):
            assert form.is_valid()
