version: "3.8"

x-logging: &logging
  driver: json-file
  options:
    max-size: "10m"
    max-file: "3"

services:
  proxy:
    image: nginx:debian
    ports:
      - "8080:80"
    configs:
      - source: site
        target: /etc/nginx/conf.d/default.conf
    logging: *logging
    depends_on:
      - app

  app:
    image: php:debian
    configs:
      - source: app
        target: /var/www/html/index.php
    secrets:
      - api_key
    logging:
      driver: local
    deploy:
      replicas: 2
      update_config:
        parallelism: 1
        order: start-first

configs:
  site:
    name: site-alpha
    file: ./site.conf
  app:
    file: ./index.php

secrets:
  api_key:
    file: ./api_key.txt
