"""A Django site for gunicorn. As a script, it is the site's worker."""

import asyncio

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from grapevine import BlockingPublisher, Worker

publisher = BlockingPublisher()
# With `--preload`, this opens a connection before gunicorn forks.
publisher.publish("orders", "start")


def order(request):
    publisher.publish("orders", request.GET["number"])
    return HttpResponse()


def ship(body):
    print(body.decode() + "\n", end="", flush=True)


urlpatterns = [path("order", order)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
application = get_wsgi_application()

if __name__ == "__main__":
    asyncio.run(Worker("orders", "ship", ship, concurrency=4).run())
