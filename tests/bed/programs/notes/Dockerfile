ARG REGISTRY
FROM ${REGISTRY}django:3
ENV DJANGO_SETTINGS_MODULE=notes.settings PYTHONPATH=/app
WORKDIR /app
USER www-data
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--threads", "4", "notes.wsgi"]
COPY . .
