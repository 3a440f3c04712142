"""Django's cache: operations on several keys."""

import os
import sys

import django
from django.conf import settings
from django.core.cache import cache

backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://{os.environ['ADDR']}"}
settings.configure(CACHES={"default": backend})
print("version", django.__version__)
previous = {}
for job in map(int, sys.stdin):
    entries = {f"{name}:{job}": job for name in ("page", "user", "menu")}
    cache.set_many(entries)
    print("sent", job)
    assert cache.get_many(previous) == previous
    cache.delete_many(previous)
    assert cache.get_many([*previous, *entries]) == entries
    previous = entries
    print("done", job)
