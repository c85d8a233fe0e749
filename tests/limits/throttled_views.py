"""Makes and requests REST framework views with throttles."""

from django.contrib.auth.models import User
from rest_framework.response import Response
from rest_framework.test import APIRequestFactory, force_authenticate
from rest_framework.views import APIView


def view_with(*classes, **attributes):
    attributes |= {"throttle_classes": classes, "get": lambda self, request: Response()}
    return type("Api", (APIView,), attributes).as_view()


def get(view, user=None, **meta):
    request = APIRequestFactory().get("/", **meta)
    force_authenticate(request, user and User(pk=user))
    return view(request)


def codes(view, *users, **meta):
    return [get(view, user, **meta).status_code for user in users]
