"""Views behind a flag."""

from django.http import HttpRequest, HttpResponse
from django.views.generic import TemplateView

from dref_django import Flag, FlagRequiredMixin, flag_required

checkout = Flag("checkout")


@flag_required(checkout, redirect_to="old-checkout")
async def pay(request: HttpRequest) -> HttpResponse:
    await checkout.aroll_out(percent=10, percent_by="company", exclude_where={"company": [7]})
    return HttpResponse()


class Pay(FlagRequiredMixin, TemplateView):
    required_flag = checkout
