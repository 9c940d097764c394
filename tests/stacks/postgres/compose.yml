version: "3.8"

services:
  db:
    image: postgres:debian
    environment:
      - POSTGRES_PASSWORD_FILE=/run/secrets/db_password
    secrets:
      - db_password
    volumes:
      - data:/var/lib/postgresql/data
    networks:
      backend:
        aliases:
          - postgres
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -U postgres"]
      interval: 2s
      timeout: 5s
      retries: 5
      start_period: 60s
    deploy:
      placement:
        constraints: [node.role == manager]
    labels:
      release: alpha

  app:
    image: php:debian
    environment:
      GREETING: alpha
    ports:
      - "8080:80"
    networks:
      - frontend
      - backend
    secrets:
      - source: db_password
        target: password
        uid: "33"
        mode: 0400
    configs:
      - source: app
        target: /var/www/html/index.php
    deploy:
      restart_policy:
        condition: on-failure

networks:
  frontend:
  backend:

secrets:
  db_password:
    file: ./db_password.txt

configs:
  app:
    file: ./index.php

volumes:
  data:
