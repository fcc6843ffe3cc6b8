"""`/rows?add=N` stores a row in both databases, and `/rows` lists those of PostgreSQL."""
import flask, psycopg2, redis

app = flask.Flask("shop")


def query(text):
    db = psycopg2.connect(host="db", user="postgres", connect_timeout=2)
    db.autocommit = True
    rows = db.cursor()
    rows.execute("create table if not exists acked (id bigint); " + text)
    found = " ".join(str(row) for row, in rows)
    db.close()
    return found


@app.route("/rows")
def rows():
    row = flask.request.args.get("add", type=int)
    if row is None:
        return query("select id from acked")
    redis.Redis("cache", socket_connect_timeout=1).incr("hits")
    return query(f"insert into acked values ({row}) returning id")


app.run("0.0.0.0")
