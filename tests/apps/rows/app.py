"""`/postgres?add=N` and `/sqlite?add=N` store a row in that database. Without `add`, they list its rows."""
import flask, psycopg2, sqlite3

app = flask.Flask("rows")
postgres = psycopg2.connect(host="localhost", user="postgres")
postgres.autocommit = True
sqlite = sqlite3.connect("/var/lib/postgresql/rows.db", isolation_level=None, check_same_thread=False)
sqlite.execute("pragma journal_mode = wal")
databases = {"postgres": postgres, "sqlite": sqlite}
for database in databases.values():
    database.cursor().execute("create table if not exists acked (id bigint)")


@app.route("/<name>")
def rows(name):
    cursor = databases[name].cursor()
    row = flask.request.args.get("add", type=int)
    if row is None:
        cursor.execute("select id from acked")
        return " ".join(str(row) for row, in cursor)
    cursor.execute(f"insert into acked values ({row})")
    return str(row)


app.run("0.0.0.0")
