"""`/rows?add=N` stores a row, and `/rows` lists all."""
import flask, sqlite3

app = flask.Flask("notes")
db = sqlite3.connect("/data/notes.db", isolation_level=None, check_same_thread=False)
db.executescript("pragma journal_mode = wal; create table if not exists acked (id integer)")


@app.route("/rows")
def rows():
    row = flask.request.args.get("add", type=int)
    if row is None:
        return " ".join(str(row) for row, in db.execute("select id from acked"))
    db.execute("insert into acked values (?)", (row,))
    return str(row)


app.run("0.0.0.0", threaded=False)
