version: "3.8"

services:
  db:
    image: mariadb:debian
    volumes:
      - db_data:/var/lib/mysql
    environment:
      MYSQL_DATABASE: wordpress
      MYSQL_USER: wordpress
      MYSQL_PASSWORD_FILE: /run/secrets/db_password
    secrets:
      - db_password

  wordpress:
    image: wordpress:debian
    depends_on:
      - db
    ports:
      - "8080:80"
    restart: always
    environment:
      WORDPRESS_DB_HOST: db:3306
      WORDPRESS_DB_NAME: wordpress
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
      WORDPRESS_CONFIG_EXTRA: define('WP_HOME', 'http://alpha.example');
    secrets:
      - db_password

secrets:
  db_password:
    file: ./db_password.txt

volumes:
  db_data:
