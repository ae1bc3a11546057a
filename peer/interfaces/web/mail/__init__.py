"""The parts that the pages of threads, chats and requests share."""
