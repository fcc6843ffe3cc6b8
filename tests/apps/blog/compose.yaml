# WordPress as its users write it for Docker Compose. `.ci/debian-apps FILE.tar blog` makes the image.
services:
  proxy:
    image: debian-blog
    container_name: blog-proxy
    restart: unless-stopped
    command: [nginx, -g, "daemon off;"]
    ports: ["8080:80"]
    volumes:
      - ./nginx.conf:/etc/nginx/sites-available/default:ro
    networks: [front]
    depends_on: [wordpress]

  wordpress:
    image: debian-blog
    restart: unless-stopped
    command: [apache2ctl, -D, FOREGROUND]
    environment:
      WORDPRESS_DB_HOST: blog-db:3306
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD:-secret}
    volumes:
      - ./apache.conf:/etc/apache2/sites-available/000-default.conf:ro
      - ./config.php:/etc/wordpress/config-default.php:ro
      - ./rows.php:/usr/share/wordpress/rows.php:ro
    deploy:
      replicas: 2
    networks: [front, back]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: debian-blog
    container_name: blog-db
    restart: unless-stopped
    environment:
      MARIADB_PASSWORD: ${DB_PASSWORD:-secret}
    command:
      - bash
      - -ec
      - |
        install -d -o mysql /run/mysqld
        [ -d /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql --skip-test-db
        cat >/run/mysqld/init.sql <<SQL
        CREATE DATABASE IF NOT EXISTS wordpress;
        GRANT ALL ON wordpress.* TO wordpress IDENTIFIED BY '$$MARIADB_PASSWORD';
        SQL
        exec mariadbd --user=mysql --bind-address=0.0.0.0 --init-file=/run/mysqld/init.sql
    volumes:
      - db_data:/var/lib/mysql
    healthcheck:
      test: [CMD, mariadb-admin, ping, -h, 127.0.0.1]
      interval: 3s
      start_period: 3m
    networks: [back]

networks:
  front:
  back:
    internal: true

volumes:
  db_data:
