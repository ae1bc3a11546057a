"""What stewards sign: the forms of their documents, who may sign them, and what is in force."""
