from celery import Celery  # type: ignore[import-not-found]
from django.db import connection  # type: ignore[import-not-found]

app = Celery(broker="redis://redis")


@app.task  # type: ignore[untyped-decorator]
def index() -> None:
    """Marks all new rows, because Celery can lose a message when its worker stops."""
    with connection.cursor() as cursor:
        cursor.execute("UPDATE note SET is_indexed = true WHERE NOT is_indexed")
