"""Gives the same projects to Docker Compose and to `swarmctl deploy`, and compares what their services do."""
