// Live updates and copying. Links and forms work without this script.
