"""django-cacheops with its default, empty prefix: queries are served from the cache until a write invalidates them."""

import os
import sys
from importlib.metadata import version

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

settings.configure(
    INSTALLED_APPS=["cacheops", "__main__"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=f"redis://{os.environ['ADDR']}",
    CACHEOPS={"__main__.*": {"ops": "all", "timeout": 3600}},
)
django.setup()


class Item(models.Model):
    owner = models.IntegerField()
    price = models.IntegerField()


def read(item):
    """Returns an item's price, the prices of its owner's items, and the number of cache misses."""
    connection.queries_log.clear()
    with CaptureQueriesContext(connection) as queries:
        prices = [other.price for other in Item.objects.filter(owner=item // 4)]
        return Item.objects.get(id=item).price, prices, len(queries)


with connection.schema_editor() as editor:
    editor.create_model(Item)
print(version("django-cacheops"))
for item in map(int, sys.stdin):
    Item.objects.create(id=item, owner=item // 4, price=item)
    created, cached, earlier = read(item), read(item), read(item // 2)
    assert cached[-1] == 0, "nothing was cached"
    Item(id=item // 2, owner=item // 8, price=-item).save()
    print(created, cached, earlier, read(item // 2))
call_command("invalidate", "__main__.Item")
print(read(0), read(10))
