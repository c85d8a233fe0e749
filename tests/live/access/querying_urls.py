"""A URLconf that runs a query when it is imported, as a form does whose choices come from a table."""

from django.contrib.auth.models import Group

choices = list(Group.objects.values_list("pk", "name"))
urlpatterns = []
