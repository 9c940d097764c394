# Shared by the rotate-* recipes, which read three secrets from /run/secrets:
#
#   admin     the password of the user that changes passwords
#   current   the value that programs use now
#   standby   the next value during a round, and otherwise the previous one
#
# and these variables:
#
#   ADMIN_USER   the user that changes passwords (default: rotator)
#   REPLICAS     other servers that programs log in to, as HOST:PORT, separated by spaces
#   TIMEOUT      the time limit for each connection, in seconds (default: 30)
#
# Anyone who may write the secret chooses `current` and `standby`, so neither is trusted. Passwords
# travel only through pipes and the client's environment. Arguments are visible to every user
# (printf is built into the shell), and a shell may store a here-document in a temporary file.
# shellcheck shell=sh disable=SC2034

set -euf
export LC_ALL=C
: "${ADMIN_USER:=rotator}" "${REPLICAS:=}" "${TIMEOUT:=30}"

fail() {
	printf '%s: %s\n' "${0##*/}" "$*" >&2
	exit 1
}

# field NAME: prints a top-level string of the JSON object on standard input. Escapes become "?",
# which is never valid. After that, every second piece between quotation marks is a string.
field() {
	sed 's/\\./?/g' | awk -v RS='"' -v name="$1" '
		NR % 2 {
			is_wanted = depth == 1 && string == name && /^[ \t\r\n]*:[ \t\r\n]*$/
			depth += gsub(/[{]/, "") - gsub(/[}]/, "")
			next
		}
		{ string = $0; if (is_wanted) found = $0 }
		END { print found }'
}

# read_login FILE USER...: sets $user to one of the USERs, and $password to letters and digits.
read_login() {
	file=$1
	shift
	# The shell would silently drop NUL bytes.
	password=$(tr '\000' '?' <"$file")
	user=
	case $password in '{'*)
		user=$(printf '%s\n' "$password" | field username)
		password=$(printf '%s\n' "$password" | field password)
		;;
	esac
	case $password in '' | *[!A-Za-z0-9]*) false ;; esac && [ ${#password} -le 1024 ] ||
		fail "the password in $file must have 1 to 1024 letters and digits, so nothing was" \
			"changed; make a valid version current, and destroy this one or start a round"
	[ $# != 1 ] || user=${user:-$1}
	for allowed; do
		[ "$user" != "$allowed" ] || return 0
	done
	fail "the username field in $file must be one of this job's users ($*), so nothing was" \
		"changed; compare the job's arguments with the secret and its --rotate-users"
}

# read_secrets USER...: sets $admin_password, and the user and password of current and standby.
read_secrets() {
	for user; do
		case $user in
		'' | -* | *[!A-Za-z0-9_.@-]*) fail "'$user' is not a user name; use [A-Za-z0-9_.@-]" ;;
		"$ADMIN_USER") fail "$user cannot rotate its own password; set ADMIN_USER to another user" ;;
		esac
	done
	# An activation swaps the two files, but ..data keeps a consistent pair. It is missing only on
	# a stock Docker Engine, where the files never change.
	directory=/run/secrets
	[ ! -d $directory/..data ] || directory=$directory/..data
	cd -P $directory || fail "run this recipe as a Coffer job"
	for file in admin current standby; do
		[ -r $file ] || fail "cannot read /run/secrets/$file; grant a secret with target=$file"
	done
	admin_password=$(cat admin)
	[ -n "$admin_password" ] || fail "/run/secrets/admin must contain the password of $ADMIN_USER"
	read_login current "$@"
	current_user=$user current_password=$password
	read_login standby "$@"
	standby_user=$user standby_password=$password
	cd /
}

# run ACTION INPUT PROGRAM [ARGUMENT...]: runs a client with a time limit, and sets $output.
run() {
	action=$1 input=$2
	shift 2
	command -v "$1" >/dev/null || fail "$1 was not found; install it where this job runs"
	output=$(printf '%s\n' "$input" | timeout "$TIMEOUT" "$@" 2>&1) && return
	case $? in 124 | 143) output="no response in $TIMEOUT s; check the server, or raise TIMEOUT" ;; esac
	fail_with_output
}

# Reports that the last action failed. A server's error may quote the request.
fail_with_output() {
	case $output in *"$admin_password"* | *"$current_password"* | *"$standby_password"*)
		output="the error contains a password and is not shown; see the server's log"
		;;
	esac
	fail "cannot $action: $output"
}
