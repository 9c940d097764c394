<?php
// Says which greeting the database saw first, and which one this container has.
$password = rtrim(file_get_contents('/run/secrets/password'));
$db = pg_connect("host=postgres user=postgres password='$password'") or exit('no database');
pg_query($db, 'CREATE TABLE IF NOT EXISTS visits (id serial, greeting text)');
pg_query_params($db, 'INSERT INTO visits (greeting) VALUES ($1)', [getenv('GREETING')]);
$oldest = pg_fetch_result(pg_query($db, 'SELECT greeting FROM visits ORDER BY id LIMIT 1'), 0, 0);
echo "stored $oldest, now ", getenv('GREETING');
