"""Publishes a job without an event loop, as a view of Django or Flask does."""

from grapevine import BlockingPublisher

publisher = BlockingPublisher()
publisher.publish("reminders", "call Bob")
