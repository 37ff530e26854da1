"""Builds requests, and notes their answers in a session. Keyword arguments override fields of the request."""
