ARG REGISTRY=
FROM ${REGISTRY}python:3-alpine
COPY app.py /app.py
