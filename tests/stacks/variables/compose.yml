# The WordPress and PostgreSQL stacks, with all of their settings from Coffer.
x-coffer: &coffer
  runtime: coffer
  volumes: ["shop:/run/secrets"]

x-web: &web
  <<: *coffer
  labels: [coffer.on-rotation=restart]
  ports: ["8080:80"]

services:
  db:
    <<: *coffer
    profiles: [wordpress]
    image: mariadb:debian

  wordpress:
    <<: *web
    profiles: [wordpress]
    image: wordpress:debian

  postgres:
    <<: *coffer
    profiles: [postgres]
    image: postgres:debian
    healthcheck:
      # This logs in with PGPASSWORD.
      test: /usr/lib/postgresql/*/bin/psql -w -h 127.0.0.1 -U postgres -c 'SELECT 1'
      interval: 2s
      start_period: 60s

  app:
    <<: *web
    profiles: [postgres]
    image: php:debian
    volumes: ["shop:/run/secrets", "../postgres/index.php:/var/www/html/index.php:ro"]

volumes:
  shop: {driver: coffer, name: shop}
