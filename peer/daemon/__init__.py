"""`peer run`: a peer that stays, ticks on its schedule, and is woken by messages.

    supervisor   the parent: touches no drive, starts the resident, ends it when it gives no sign
    __main__     the resident's process: its signs of life, its orders to stop
    resident     the resident's loop: what comes next, and when
    slots        which slots of the timetable are due
    watching     which names are new in the shared folder; by the system's word, or by looking

Rules: only the resident touches the shared folder, so that whatever a frozen drive holds can be
killed; a watcher's word is a hint, a listing is the truth; nothing is written between beats.
"""
