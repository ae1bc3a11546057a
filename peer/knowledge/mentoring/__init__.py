"""Mentoring: finding a mentor for a new peer and sending it an onboarding digest."""
