"""Tasks that continue an interactive session, and the return of their work."""
