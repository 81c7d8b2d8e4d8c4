"""Four processes take consecutive numbers from one SQLite database in WAL mode."""
import os
import sqlite3
import time

WRITERS, TRANSACTIONS = 4, 100


def connect():
    db = sqlite3.connect("wal.db", timeout=200, isolation_level=None)
    db.executescript("pragma synchronous = off; pragma wal_autocheckpoint = 50")
    return db


def write(writer):
    db = connect()
    for _ in range(TRANSACTIONS):
        db.execute("begin immediate")
        [(count,)] = db.execute("select count(*) from numbers")
        db.execute("insert into numbers values (?, ?, randomblob(500))", (count, writer))
        db.execute("commit")
        time.sleep(0.01)  # Lets the other writers take the lock.
    db.close()


db = connect()
assert list(db.execute("pragma journal_mode = wal")) == [("wal",)]
db.execute("create table numbers (number integer primary key, writer, padding)")
db.close()
for writer in range(WRITERS):
    if os.fork() == 0:
        write(writer)
        os._exit(0)
statuses = [os.wait()[1] for _ in range(WRITERS)]
assert not any(statuses), statuses
db = connect()
assert list(db.execute("pragma integrity_check")) == [("ok",)]
counts = list(db.execute("select count(*) from numbers group by writer"))
assert counts == [(TRANSACTIONS,)] * WRITERS, counts
