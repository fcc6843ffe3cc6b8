"""A guest book: the guests are in PostgreSQL, the number of visits is in Redis."""
import contextlib
import os

import flask
import psycopg2
import redis

app = flask.Flask(__name__)
cache = redis.from_url(os.environ["REDIS_URL"])


@contextlib.contextmanager
def cursor():
    with contextlib.closing(psycopg2.connect(os.environ["DATABASE_URL"])) as db, db, db.cursor() as opened:
        yield opened


@app.post("/guests/<name>")
def sign(name):
    with cursor() as db:
        db.execute("insert into guests values (%s) on conflict do nothing", (name,))
    return "signed"


@app.get("/")
def page():
    with cursor() as db:
        db.execute("select name from guests order by name")
        guests = ", ".join(name for (name,) in db)
    return flask.Response(f"guests: {guests}\nvisits: {cache.incr('visits')}\n", mimetype="text/plain")


with cursor() as db:
    db.execute("create table if not exists guests (name text primary key)")
app.run(host="0.0.0.0")
