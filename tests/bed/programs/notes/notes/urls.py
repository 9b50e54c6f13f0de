from django.conf import settings  # type: ignore[import-not-found]
from django.db import connection  # type: ignore[import-not-found]
from django.http import HttpRequest, JsonResponse  # type: ignore[import-not-found]
from django.urls import path  # type: ignore[import-not-found]

from .tasks import index


def notes(request: HttpRequest) -> JsonResponse:
    with connection.cursor() as cursor:
        if request.method == "POST":
            cursor.execute("INSERT INTO note (text) VALUES (%s)", [request.body.decode()])
            index.delay()
            return JsonResponse({}, status=201)
        cursor.execute("SELECT text, is_indexed FROM note")
        return JsonResponse(dict(cursor.fetchall()))


def health(_: HttpRequest) -> JsonResponse:
    return JsonResponse({"release": settings.RELEASE})


urlpatterns = [path("notes", notes), path("health", health)]
