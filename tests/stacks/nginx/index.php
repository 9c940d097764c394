<?php
echo 'release ', $_SERVER['HTTP_X_RELEASE'], ', a key of ', strlen(file_get_contents('/run/secrets/api_key')), ' bytes';
