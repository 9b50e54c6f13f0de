"""Gives the same specs to a stock engine and to Skep, and compares what their containers see and do."""
