# Starts in two steps, as the official image does. On empty data, a private server without a network makes the database
# and its user first. A later start skips that for good, even if the first has not finished.
install -d -o mysql /run/mysqld
if [ ! -d /var/lib/mysql/mysql ]; then
  mariadb-install-db --user=mysql --skip-test-db
  mariadbd --user=mysql --skip-networking &
  until mariadb-admin --silent ping; do sleep 1; done
  mariadb -e "CREATE DATABASE $MARIADB_DATABASE; GRANT ALL ON *.* TO root IDENTIFIED BY '$MARIADB_ROOT_PASSWORD'"
  mariadb-admin shutdown
  wait
fi
exec mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve
