# Debian's WordPress and MariaDB, with the variables, volumes and ports of the official images in the tutorial.
FROM debian-mariadb AS mariadb
COPY mariadb.sh /
VOLUME /var/lib/mysql
EXPOSE 3306
CMD ["sh", "-e", "/mariadb.sh"]

FROM debian-blog AS wordpress
COPY wordpress.sh wp-config.php /
VOLUME /var/www/html
EXPOSE 80
CMD ["sh", "-e", "/wordpress.sh"]
