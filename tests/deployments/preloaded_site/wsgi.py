from django.core.wsgi import get_wsgi_application

from dref_django import start_schedules
from dref_django.fields import start_mirrors

application = get_wsgi_application()
start_schedules()
start_mirrors()
