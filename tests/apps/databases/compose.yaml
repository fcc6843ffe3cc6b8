# Four databases that write to one group of volumes without a pause. Each moves amounts between accounts, whose sum
# stays 0. A database that finds data at its start runs its own check and checks that sum, and is healthy only then.
x-database: &database
  image: debian-apps
  healthcheck: {test: [CMD, test, -e, /tmp/checked], interval: 1s, start_period: 5m}
  stop_grace_period: 1s

services:
  postgres:
    <<: *database
    user: postgres
    environment: {PGDATA: /var/lib/postgresql/data}
    volumes: ["postgres:/var/lib/postgresql", "common:/common"]
    command:
      - bash
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        [ -d $$PGDATA ] && is_new= || { initdb --no-sync --data-checksums; is_new=1; }
        pg_ctl start -t 300 -o '-c jit=off -c shared_buffers=4MB -c max_wal_size=48MB'
        [ -z "$$is_new" ] || pgbench -qi -s 2
        pg_amcheck --install-missing --heapallindexed
        sums='(select sum(abalance) from pgbench_accounts) - (select coalesce(sum(delta), 0) from pgbench_history)'
        [ "$$(psql -Atc "select $$sums")" = 0 ]
        psql -Atc 'select count(*) from pgbench_history' >/tmp/checked
        exec pgbench -n -c 2 -R 200 -T 3600

  mariadb:
    <<: *database
    image: debian-blog
    volumes: ["mariadb:/var/lib/mysql", "common:/common"]
    command:
      - bash
      - -ec
      - |
        install -d -o mysql /run/mysqld
        options='--user=mysql --innodb-log-file-size=8M --innodb-buffer-pool-size=8M'
        [ -d /var/lib/mysql/mysql ] && is_new= || { mariadb-install-db $$options --skip-test-db; is_new=1; }
        mariadbd $$options &
        until mariadb-admin ping; do kill -0 $$!; sleep 0.2; done
        [ -z "$$is_new" ] || mariadb -e "create database bank; use bank;
          create table accounts (id int primary key, amount int, moves int, filler char(200), key (amount));
          insert into accounts select seq, 0, 0, 'x' from seq_1_to_30000"
        mariadb -Ne 'check table bank.accounts extended' | grep -P '\tstatus\tOK$$'
        [ "$$(mariadb -Ne 'select sum(amount) from bank.accounts')" = 0 ]
        mariadb -Ne 'select sum(moves) from bank.accounts' >/tmp/checked
        while :; do
          echo "begin; update accounts set amount = amount + 1, moves = moves + 1 where id = $$((RANDOM % 30000 + 1));
            update accounts set amount = amount - 1 where id = $$((RANDOM % 30000 + 1)); commit; do sleep(0.005);"
        done | mariadb bank

  sqlite:
    <<: *database
    volumes: ["sqlite:/data", "common:/common"]
    command:
      - python3
      - -c
      - |
        import random, sqlite3, time
        db = sqlite3.connect('/data/bank.db')
        db.executescript('''pragma journal_mode = wal; pragma wal_autocheckpoint = 200;
          create table if not exists accounts (id integer primary key, amount, moves, filler);
          create index if not exists by_amount on accounts (amount)''')
        with db:
            db.executemany('insert or ignore into accounts values (?, 0, 0, zeroblob(200))', zip(range(30000)))
        assert db.execute('pragma integrity_check').fetchall() == [('ok',)]
        amount, moves = db.execute('select sum(amount), sum(moves) from accounts').fetchone()
        assert amount == 0
        print(moves, file=open('/tmp/checked', 'w'), flush=True)
        while True:
            with db:
                for step in 1, -1:
                    change = 'update accounts set amount = amount + ?, moves = moves + 1 where id = ?'
                    db.execute(change, (step, random.randrange(30000)))
            time.sleep(0.005)

  redis:
    <<: *database
    volumes: ["redis:/data", "common:/common"]
    working_dir: /data
    command:
      - bash
      - -ec
      - |
        [ ! -d appendonlydir ] || redis-check-aof appendonlydir/appendonly.aof.manifest
        redis-server --appendonly yes --aof-load-truncated no --auto-aof-rewrite-min-size 64kb &
        until [ "$$(redis-cli ping)" = PONG ]; do kill -0 $$!; sleep 0.2; done
        [ $$(($$(redis-cli incrby up 0) + $$(redis-cli incrby down 0))) = 0 ]
        redis-cli incrby up 0 >/tmp/checked
        exec redis-cli -r -1 -i 0.002 eval "redis.call('incr', 'up'); redis.call('decr', 'down')" 0 >/dev/null

volumes: {postgres: {}, mariadb: {}, sqlite: {}, redis: {}, common: {}}
