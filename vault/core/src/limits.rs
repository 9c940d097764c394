//! All of Coffer's limits, each with its rationale. `docs/reference/limits.md` lists the
//! user-visible ones.

use std::time::Duration;

use crate::token_bucket::Rate;

/// The exclusive upper bound on a secret's size, as in Swarm.
pub const SECRET_BYTES_END: usize = 512_000;
/// The exclusive upper bound on a config's size, as in Swarm.
pub const CONFIG_BYTES_END: usize = 1_024_000;
/// The maximum length of a secret or config name, as in Swarm.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum length of a service name, as in Swarm. The name must fit in one DNS label.
pub const SERVICE_NAME_BYTES_MAX: usize = 63;
/// The maximum total size of an object's labels. Swarm limits labels only through its 1.5 MiB
/// transaction size. List pages have a separate size limit.
pub const LABEL_BYTES_MAX: usize = 256 * 1024;
/// The maximum size of a request or response. This is gRPC's usual limit, and at least twice the
/// largest value.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum total size of a service's command, arguments and environment. The kernel allows 2
/// MiB, but a lower limit keeps the log entry well below `REQUEST_BYTES_MAX`.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of secrets and configs granted to one service. It is limited because a task's
/// secrets directory is listed in a single pass.
pub const GRANTS_MAX: usize = 1_000;
/// The maximum number of arguments, environment entries or labels in a service, each counted
/// separately. A service and its earlier task specs are read as one record, so these lists must be
/// limited to keep that record small.
pub const SERVICE_ENTRIES_MAX: usize = 5_000;
/// The maximum length of each list in a container's options, such as its mounts or ports.
pub const CONTAINER_ENTRIES_MAX: usize = 100;
/// The maximum length of a network name or alias. It leaves room for a stack name as a prefix.
pub const NETWORK_NAME_BYTES_MAX: usize = 128;
/// The smallest CPU limit for a container: a thousandth of a CPU, as in Swarm.
pub const NANO_CPUS_MIN: u64 = 1_000_000;
/// The smallest memory limit for a container, as in Swarm.
pub const MEMORY_LIMIT_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The maximum number of tasks per service, equal to ten full list pages.
pub const REPLICAS_MAX: u64 = 10_000;
/// The maximum number of tasks in the cluster. The scheduler scans them all on every change, which
/// takes a fraction of a second at this size.
pub const TASKS_MAX: u64 = 50_000;
/// The maximum number of identities. Some queries, such as who may read a secret, scan all of them.
pub const IDENTITIES_MAX: usize = 10_000;
/// The maximum number of user-created groups.
pub const GROUPS_MAX: usize = 1_000;
/// The maximum number of bindings across all identities and groups.
pub const BINDINGS_MAX: usize = 10_000;
/// The maximum number of bindings per identity or group. Each access check scans the bindings of
/// the caller and its groups.
pub const IDENTITY_BINDINGS_MAX: usize = 100;
/// The maximum number of groups per identity, which also bounds the cost of an access check.
pub const IDENTITY_GROUPS_MAX: usize = 32;
/// The maximum number of logins, such as SSH keys and local users, per identity.
pub const IDENTITY_LOGINS_MAX: usize = 16;
/// The maximum number of sessions per identity. If a login exceeds this limit, the identity's
/// oldest session is revoked.
pub const IDENTITY_SESSIONS_MAX: usize = 50;
/// The maximum number of sessions across all identities. At this limit, sessions use about 10 MB of
/// memory.
pub const SESSIONS_MAX: usize = 50_000;
/// The lifetime of a person's session: one working day.
pub const SESSION_NS: u64 = 12 * 3_600 * 1_000_000_000;
/// The lifetime of a session for a program, such as a CI pipeline. It is long enough for one job.
pub const PROGRAM_SESSION_SECS: u64 = 3_600;
pub const PROGRAM_SESSION_NS: u64 = PROGRAM_SESSION_SECS * 1_000_000_000;
/// The maximum number of program sessions, counted separately from user sessions. If a login
/// exceeds this limit, the identity with the most sessions loses its oldest session.
pub const PROGRAM_SESSIONS_MAX: usize = 50_000;
/// The maximum number of JWT issuers. Each login scans all of them.
pub const ISSUERS_MAX: usize = 64;
/// The maximum length of an issuer's name, which prefixes the names of its groups and of
/// automatically created identities.
pub const ISSUER_NAME_BYTES_MAX: usize = 24;
/// The maximum length of an issuer's setting, such as a client ID, a scope or an audience.
pub const ISSUER_FIELD_BYTES_MAX: usize = 255;
/// The maximum size of an issuer's CA certificates.
pub const ISSUER_CA_BYTES_MAX: usize = 16 << 10;
/// The maximum size of an issuer's key set or discovery document.
pub const ISSUER_RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The maximum number of claims in one login.
pub const LOGIN_CLAIMS_MAX: usize = 8;
/// The maximum length of a claim name, a claim value, or a group name from an identity provider. It
/// matches the OpenID Connect limit for the `sub` claim.
pub const CLAIM_BYTES_MAX: usize = 255;
/// The maximum number of tokens per identity. Allowing two lets a token be replaced without
/// downtime.
pub const IDENTITY_TOKENS_MAX: usize = 2;
/// The default lifetime of a program's token.
pub const ACCESS_TOKEN_NS: u64 = 90 * 86_400 * 1_000_000_000;
/// The maximum lifetime of a program's token: one year, allowing for leap years.
pub const ACCESS_TOKEN_NS_MAX: u64 = 366 * 86_400 * 1_000_000_000;
/// The maximum number of networks that a token can be restricted to.
pub const TOKEN_NETWORKS_MAX: usize = 16;
/// The lifetime of an invitation. It is short because invitations are often sent by chat and stay
/// in the chat history.
pub const INVITATION_NS: u64 = 15 * 60 * 1_000_000_000;
/// The lifetime of a login challenge. It leaves time to type a passphrase or touch a key, but makes
/// signatures prepared in advance useless.
pub const CHALLENGE_SECS: u64 = 120;
/// The rate limit for each person's reads of stored values, enforced separately by each manager. At
/// this rate, it takes days to fill the audit log that records reads.
pub const READS: Rate = Rate { burst: 10_000, every_secs: 1 };
/// The login rate limit for each person, enforced separately by each manager. The same limit
/// applies to each JWT, so that a job that logs in repeatedly cannot lock out other jobs.
pub const LOGINS: Rate = Rate { burst: 1_000, every_secs: 5 };
/// The rate limit for failed or unfinished logins at one OIDC provider from one address, each of
/// which makes a manager call the provider. A device flow uses one every five seconds.
pub const PROVIDER_CALLS: Rate = Rate { burst: 120, every_secs: 1 };
/// The login rate limit for each program, enforced separately by each manager. It equals the read
/// limit.
pub const PROGRAM_LOGINS: Rate = READS;
/// The rate limit for each person's attempts to guess a stored value, enforced separately by each
/// manager. A call counts as a guess if it compares a value with the current one, finds no match,
/// and changes nothing.
pub const GUESSES: Rate = Rate { burst: 1_000, every_secs: 10 };
/// The default limit on a command task's processes and threads. It is more than normal programs
/// need, but too low for a task to overload a node.
pub const TASK_PIDS_DEFAULT: u64 = 4_096;
/// The minimum memory that command tasks must leave for the daemon and the system.
pub const TASKS_MEMORY_LEFT_BYTES: u64 = 512 << 20;
/// The maximum number of members that one call can add to or remove from a group. It is limited
/// because the audit log records every member's name.
pub const GROUP_CHANGE_MAX: usize = 100;
/// How long an access request waits for approval.
pub const ACCESS_REQUEST_NS: u64 = 3_600 * 1_000_000_000;
/// The maximum number of access requests that one identity can make in an hour. Both open and
/// closed requests count.
pub const IDENTITY_REQUESTS_MAX: usize = 10;
/// The maximum number of access requests that all identities together can make in an hour.
pub const ACCESS_REQUESTS_MAX: usize = 5_000;
/// The longest duration that an access request can ask for. Longer access must be granted directly.
pub const REQUESTED_DAYS_MAX: u64 = 30;
/// The maximum length of a request's reason, including escapes. The audit log records it in full.
pub const REASON_BYTES_MAX: usize = 200;
/// The maximum size of a policy file, which must fit in one call.
pub const POLICY_FILE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// The maximum number of changes that applying one policy file can make.
pub const PLAN_CHANGES_MAX: usize = 1_000;
/// The maximum size of the description of a policy file's changes. The description must fit in one
/// audit record.
pub const PLAN_BYTES_MAX: usize = 60_000;
/// The maximum number of values that one call can read. It is limited because the audit log lists
/// every value that was read.
pub const READ_VALUES_MAX: usize = 1_000;
/// The first user ID reserved for tasks. This ID and all higher IDs never belong to a person.
pub const TASK_USERS_FIRST: u32 = 1_879_048_192;
/// The default number of objects per list page.
pub const PAGE_DEFAULT: usize = 100;
/// The maximum size of a list page, which is half of a gRPC client's default limit.
pub const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The maximum number of objects per list page.
pub const PAGE_MAX: usize = 1_000;
/// The maximum length of a file name under `/run/secrets`, which is the file system's own limit.
pub const TARGET_BYTES_MAX: usize = 255;
/// The maximum directory depth of a secret's or config's target path. Each directory uses three
/// file system nodes in every task.
pub const TARGET_DEPTH_MAX: usize = 8;
/// The maximum nesting depth of a template. Each level uses stack space.
pub const TEMPLATE_DEPTH_MAX: usize = 100;
/// The maximum number of bytes processed while rendering one task's templates. It is about 60 times
/// the size of the largest config, and takes under a second to process.
pub const TEMPLATE_WORK_MAX: usize = 64 << 20;
/// The maximum number of bytes processed while rendering templates on a shared thread. Templates
/// that exceed it are rendered on a separate thread.
pub const TEMPLATE_QUICK_WORK_MAX: usize = 1 << 20;
/// The number of responses cached so that a retried request takes effect only once.
pub const REQUESTS_KEPT: usize = 4_096;
/// The maximum number of objects across all cached responses: 50 full batches, or about 15 MB.
pub const REQUEST_OBJECTS_KEPT: usize = 500_000;
/// The default number of tasks kept for inspection in each service slot, as in Swarm.
pub const TASK_HISTORY: usize = 5;
/// The largest configurable task history. Every task stays in each manager's memory, and the
/// scheduler scans all of them.
pub const TASK_HISTORY_MAX: u32 = 100;
/// The default number of versions kept for a secret or config.
pub const VERSIONS_KEPT_DEFAULT: u32 = 5;
/// The largest configurable number of versions to keep, which covers four days of hourly rotations.
pub const VERSIONS_KEPT_MAX: u32 = 100;
/// The maximum number of version labels per object, including the three built-in ones.
pub const VERSION_LABELS_MAX: usize = 32;
/// The maximum number of objects in one batch. Even with the smallest requests, a full batch is
/// about 4 MiB.
pub const BATCH_MAX: usize = 10_000;
/// The default memory budget for secrets, configs and services. A manager with 2 GiB can hold this
/// much while writing a snapshot.
pub const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// The default percentage of the memory budget and the task limit that one team may use. It leaves
/// room for three more teams.
pub const PREFIX_SHARE_DEFAULT: u8 = 25;
/// How many bytes one command re-encrypts during a data key rotation. Re-encrypting this much takes
/// a few milliseconds.
pub const RESEAL_BATCH_BYTES: usize = 1 << 20;
/// The number of authors that a service, volume or ACME key remembers.
pub const AUTHORS_MAX: usize = 64;
pub const SPONSORS_MAX: usize = 32;
/// The number of bindings up to which a lead may grant within a team, in all and to one identity.
pub const TEAM_BINDINGS_MAX: usize = 1_000;
pub const TEAM_IDENTITY_BINDINGS_MAX: usize = 45;

/// The number of ended links, such as bindings and grants, that are kept exactly for each team.
pub const LEDGER_LINKS_MAX: usize = 8_192;
/// The number of merged links per team. There are too few identities and nodes to reach it at once.
pub const LEDGER_MERGED_LINKS_MAX: usize = 32_768;
/// The number of separate periods that are kept for one link.
pub const LINK_SPANS_MAX: usize = 8;
/// The number of removed logins whose owners are remembered.
pub const FORMER_LOGINS_MAX: usize = IDENTITIES_MAX;
/// The number of former names that are kept for one value.
pub const VALUE_SIGHTINGS_MAX: usize = 8;
/// The number of cases, open or closed, and of those that each team may open for versions.
pub const CASES_MAX: usize = 100;
pub const TEAM_CASES_MAX: usize = 10;
/// The number of items that a case can have besides one for each secret.
pub const CASE_EXTRA_ITEMS_MAX: usize = 50_000;
pub const TEAM_CASE_ITEMS_MAX: usize = 100;
/// The number of items that one log entry changes.
pub const CASE_BATCH_MAX: usize = 256;
/// How long a case's round waits before it is forced. Every round waits briefly for its holders,
/// and forcing it then would break healthy programs.
pub const CASE_PATIENCE_SECS: u64 = 15;
/// The number of versions and fingerprints that an item remembers after they are destroyed.
pub const ITEM_VERSIONS_MAX: usize = 128;
pub const ITEM_FINGERPRINTS_MAX: usize = 512;
/// The number of events retained for watchers that reconnect.
pub const EVENTS_KEPT: usize = 100_000;
/// The maximum total size of the change details in retained events, excluding object names.
pub const EVENT_TEXT_BYTES_KEPT: usize = 16 << 20;
/// The maximum number of filters in a list request. A client that looks up a service's secrets
/// passes one filter per secret.
pub const FILTERS_MAX: usize = GRANTS_MAX;
/// How long a write or flush may take before the disk counts as stalled and new writes are
/// rejected. This is far above a healthy disk's latency, and below most callers' timeouts.
pub const DISK_HANGS_AFTER: Duration = Duration::from_secs(1);
/// How long a write or flush may take before the process gives up and exits. Network disks often
/// recover within 30 seconds.
pub const DISK_LOST_AFTER: Duration = Duration::from_secs(30);
/// The default delay before an exited task is replaced, as in Swarm.
pub const RESTART_DELAY_NS: u64 = 5_000_000_000;
/// The minimum and maximum retry delays when nodes repeatedly reject a slot's tasks. The delay
/// grows exponentially, because retrying quickly is pointless if no node can start the tasks.
pub const REJECTED_DELAY_NS_MIN: u64 = 1_000_000_000;
pub const REJECTED_DELAY_NS_MAX: u64 = 300_000_000_000;
/// How many containers a node must reject in a row before the scheduler avoids it. The node then
/// gets new containers only if no other node is suitable.
pub const REJECTED_IN_A_ROW: usize = 3;
/// How long the scheduler avoids a node that keeps rejecting containers, counted from its last
/// rejection.
pub const NODE_AVOIDED_NS: u64 = 300_000_000_000;
/// The default time that a task has to exit after being told to stop, as in Docker.
pub const STOP_GRACE_NS: u64 = 10_000_000_000;
/// The maximum for any duration in a service spec. Anything longer is assumed to be a mistake.
pub const SERVICE_TIME_NS_MAX: u64 = 7 * 86_400 * 1_000_000_000;
/// The default time for which a new task is monitored during a service update, as in Swarm.
pub const MONITOR_NS: u64 = 5_000_000_000;
/// The default health check interval and timeout, as in Docker.
pub const HEALTH_INTERVAL_NS: u64 = 30_000_000_000;
/// The default health check interval during the start period, as in Docker.
pub const HEALTH_START_INTERVAL_NS: u64 = 5_000_000_000;
/// The default number of consecutive failed checks that make a task unhealthy, as in Docker.
pub const HEALTH_RETRIES: u32 = 3;
/// The minimum for any health check duration, as in Docker.
pub const HEALTH_TIME_NS_MIN: u64 = 1_000_000;
/// The maximum number of earlier specs that a service's tasks may still be running. This allows for
/// an update every few seconds while tasks are slow to stop.
pub const FORMER_SPECS_MAX: usize = 10;
/// The maximum number of placement constraints and preferences per service.
pub const PLACEMENTS_MAX: usize = 100;
/// The maximum length of one constraint or preference.
pub const PLACEMENT_BYTES_MAX: usize = 1_024;
/// How long a node can be down before its tasks are abandoned, as in Swarm.
pub const NODE_LOST_SECS: u64 = 86_400;
/// The maximum length of a task's hostname, one less than the kernel's limit.
pub const HOSTNAME_BYTES_MAX: usize = 63;
/// The maximum length of a hostname template, enough to use each of Swarm's fields several times.
pub const HOSTNAME_TEMPLATE_BYTES_MAX: usize = 1_024;
/// The maximum length of an image repository name, as enforced by registries.
pub const IMAGE_NAME_BYTES_MAX: usize = 255;
/// The maximum length of an image reference, including its tag and digest.
pub const IMAGE_BYTES_MAX: usize = 600;
/// The maximum length of a container's user and group name.
pub const IMAGE_USER_BYTES_MAX: usize = 255;
/// The maximum length of a task's working directory, which is the kernel's path limit.
pub const WORKDIR_BYTES_MAX: usize = 4_095;
/// The maximum number of task changes in one command, which keeps a log entry to about 100 KiB.
pub const TASK_CHANGES_MAX: usize = 500;
/// The number of bytes of task spec that count as one task toward `TASKS_MAX`. A task with a larger
/// spec counts as several tasks.
pub const TASK_UNIT_BYTES: u64 = 8 << 10;
/// The maximum total length of a container's mount paths and names. It is limited because every
/// mount is compared with every one of the task's files.
pub const MOUNTS_BYTES_MAX: usize = 16 << 10;
/// The maximum number of labels per object. Even a short label has a memory overhead.
pub const LABELS_MAX: usize = 10_000;
/// How long a task can be stopping before `status` warns about it.
pub const TASK_STOPPING_NS: u64 = 30_000_000_000;
/// The maximum number of services listed in an error about a version that is in use. It keeps the
/// message to a few lines.
pub const HOLDERS_NAMED_MAX: usize = 20;
/// The maximum number of in-use versions that a node can report in one command. It keeps the log
/// entry to about 300 KiB.
pub const HELD_REPORTED_MAX: usize = 10_000;
/// The maximum number of matching nodes listed in the error for an ambiguous node reference. The
/// list can be short, because two matches are enough to show the ambiguity.
pub const NODES_NAMED_MAX: usize = 5;
/// If a reference is both one object's name and a prefix of another object's ID, it is rejected as
/// ambiguous when it is at least this long. Shorter references can match an ID by chance, so they
/// are treated as names.
pub const AMBIGUOUS_NAME_BYTES_MIN: usize = 8;
/// The maximum number of volumes, containers and units in a node's report, which keeps the total
/// size of their names under 300 KiB.
pub const HOLDERS_REPORTED_MAX: usize = 1_000;
/// The maximum length of a name or reason in a node's volume report. Unit names are at most 255
/// bytes.
pub const HOLDER_TEXT_BYTES_MAX: usize = 256;
/// How long a task or volume may keep using an old version before `status` warns about it. This
/// allows time for a short rolling update.
pub const LAG_WARN_SECS: u64 = 60;
/// The maximum number of tasks, volumes, containers and systemd units listed as using an object's
/// versions. A full list takes up about a tenth of a response page.
pub const HOLDERS_SHOWN_MAX: usize = 1_000;
/// The maximum stored length of a task's last error.
pub const TASK_ERROR_BYTES_MAX: usize = 1_024;
/// How far a manager's clock may be from the majority's and still supply timestamps. NTP keeps both
/// clock offsets and single adjustments below this.
pub const STAMP_AHEAD_NS: u64 = 5_000_000_000;
/// In a cluster with one manager, how long a clock jump must persist before timestamps follow it.
/// The delay filters out wrong adjustments that are quickly corrected.
pub const CLOCK_JUMP_SETTLE_NS: u64 = 10_000_000_000;
/// How far a clock, or the cluster's time, must be from the median clock to count as wrong.
pub const CLOCK_WRONG_NS: u64 = 60_000_000_000;
/// The longest jump or outage that does not start a hold, and the running time that a hold lasts.
pub const HOLD_NS: u64 = 86_400_000_000_000;
/// How often the leader writes a timestamp to the log during a hold, which counts its running time.
pub const HOLD_TICK_NS: u64 = 60_000_000_000;
/// How often the managers compare their states. The same log entry shows that an idle cluster was
/// running.
pub const COMPARE_INTERVAL_NS: u64 = 3_000_000_000_000;
/// The maximum number of credentials listed before the cluster's time is set back.
pub const REVIVED_LISTED_MAX: usize = 1_000;
/// The timeout for connecting to another node. A slower network is unusable for Raft anyway.
pub const DIAL_MS_MAX: u64 = 2_000;
/// How long a reconnecting node waits for each manager to send its list of managers. Without this
/// wait, a removed manager could be trusted just because it responded first.
pub const MANAGER_POLL_MS_MAX: u64 = 2_000;
/// The delay before redialing a peer after a failure. It limits each kind of connection to 50
/// attempts per second.
pub const DIAL_PAUSE_MS: u64 = 20;
/// The TLS handshake timeout, after which half-open connections are closed.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// How long a peer may take to answer the manager's part of a handshake, before it has to give its
/// slot to a newcomer. This is several round trips on a slow network.
pub const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(1);
/// How long a manager holds a connection for the leader while there is none. It covers an election,
/// and leaves the worker time for its handshake.
pub const LEADER_WAIT: Duration = Duration::from_secs(3);
/// How long a follower waits for the leader's response before retrying.
pub const FORWARD_MS_MAX: u64 = 5_000;
/// The maximum size of a message between managers. A log entry can be as large as a request, and is
/// never split.
pub const PEER_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The chunk size for sending a snapshot to another manager.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;
/// The maximum size of a snapshot received from another manager, far above any memory budget.
pub const SNAPSHOT_FILE_BYTES_MAX: u64 = 64 << 30;
/// The maximum number of nodes in a cluster. It is ten times the cluster size that Coffer is
/// designed for.
pub const NODES_MAX: usize = 10_000;
/// The number of node slots reserved for managers, so that a holder of the worker token cannot keep
/// managers from joining. It exceeds the number of joins that one manager admits concurrently.
pub const NODES_FOR_MANAGERS: usize = 1_000;
/// How long after its certificate expires a node can still re-enroll automatically. This is longer
/// than a machine is normally left off.
pub const REENROLL_GRACE_SECS: u64 = 30 * 86_400;
/// The maximum lifetime of an operator's approval for a node to re-enroll. A node needs this
/// approval once it can no longer re-enroll automatically.
pub const REENROLL_SECS_MAX: u64 = 30 * 86_400;
/// How long a removed node is remembered after its last certificate expires.
pub const REMOVED_KEPT_SECS: u64 = 7 * 24 * 3_600;
/// The number of recent certificate records kept in the state. In a cluster of a thousand nodes,
/// this covers more than a year.
pub const ISSUED_KEPT: usize = 8_192;
/// The number of revoked serial numbers to keep, which allows several per node in the largest
/// cluster.
pub const REVOKED_KEPT: usize = 65_536;
/// The maximum number of join tokens besides the two default ones, including recently expired ones.
/// Each join scans all of them.
pub const TOKENS_MAX: usize = 1_000;
/// How long a join token is kept after it becomes invalid. A node that missed the response to its
/// join request retries within minutes, and an operator may want to review the past week's tokens.
pub const TOKENS_KEPT_SECS: u64 = 7 * 86_400;
/// The longest configurable lifetime for a join token. For anything longer, use a token with no
/// expiry.
pub const TOKEN_TTL_SECS_MAX: u64 = 3_650 * 86_400;
/// How many log entries a new manager may lag behind the leader when it becomes a voter. It can
/// catch up on this many entries almost instantly.
pub const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// How long a manager that is behind may receive nothing new before it counts as stuck.
pub const STUCK_MS: u64 = 20_000;
/// The minimum time between two handovers by which a leader tries to find a fitter one.
pub const HANDOVER_INTERVAL: Duration = Duration::from_mins(10);
/// How long a promoted node may be silent while its unlock command encrypts and decrypts the key.
pub const ENROLLMENT_SILENCE: Duration = Duration::from_secs(80);
/// The maximum length of a node's self-reported hostname or version.
pub const HOST_BYTES_MAX: usize = 255;
/// The maximum number of authenticated node connections on the node port, enough for the two that
/// each worker holds. When a limit on connections is exceeded, the oldest connection from the
/// address with the most connections is closed.
pub const NODE_CONNECTIONS_MAX: usize = 2 * NODES_MAX;
/// The maximum number of connections from managers. They have a separate limit so that other nodes
/// cannot crowd them out.
pub const MANAGER_CONNECTIONS_MAX: usize = 1_024;
/// The maximum number of concurrent handshakes from known nodes' addresses, enough for a thousand
/// nodes reconnecting at once. When a limit on handshakes is reached, newcomers are refused, unless
/// another peer has stalled.
pub const NODE_HANDSHAKES_MAX: usize = 1_024;
/// The maximum number of concurrent handshakes from a single known node address.
pub const NODE_HANDSHAKES_EACH_MAX: usize = 256;
/// The maximum number of concurrent handshakes from managers' addresses. A forwarded connection
/// counts as one of these until its source has been read.
pub const MANAGER_HANDSHAKES_MAX: usize = NODE_HANDSHAKES_MAX;
/// The maximum number of concurrent handshakes from addresses that belong to no known node.
pub const STRANGER_HANDSHAKES_MAX: usize = 256;
/// The maximum number of bytes that a peer may send during a handshake. Coffer nodes send about a
/// tenth of this amount.
pub const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;
/// How many KiB of audit records are buffered for a slow reader. One record can list up to 1,000
/// objects.
pub const AUDIT_CALL_KIB: usize = 512;
/// The maximum number of unauthenticated connections. They can only fetch the root CA and request a
/// certificate, which is quick.
pub const STRANGERS_MAX: usize = 128;
/// The maximum lifetime of an unauthenticated connection. Issuing a certificate may have to wait
/// for an election or an external CA.
pub const STRANGER_CONNECTION_TTL: Duration = Duration::from_secs(30);
/// The maximum number of concurrent calls on an unauthenticated connection.
pub const STRANGER_CALLS_MAX: u32 = 4;
/// The maximum message size on an unauthenticated connection. A certificate request is under 5 KiB.
pub const STRANGER_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The maximum total bytes received on an unauthenticated connection, which bounds its memory use.
pub const STRANGER_BYTES_MAX: usize = 128 * 1024;
/// Each caller's memory quota for partial messages and running calls, enough for 16 maximum-size
/// messages. Root and managers have no quota.
pub const CALLER_QUOTA_KIB: usize = 64 * 1024;
/// The minimum amount of memory quota that a call uses until its response is sent. It accounts for
/// headers and queued data.
pub const CALL_KIB: usize = 64;

/// The largest chunk of input or output of `coffer run`, and the largest message that has one.
pub const ATTACH_CHUNK_BYTES: usize = 32 << 10;
pub const ATTACH_FRAME_BYTES_MAX: usize = ATTACH_CHUNK_BYTES + 16;
/// How many chunks may be unanswered in each direction.
pub const ATTACH_WINDOW: usize = 8;
/// The capacity of each hop's queues: a window of chunks, one of answers, and room for signals.
/// A hop ends the call when its queue is full, because waiting would block a shared connection.
pub const ATTACH_QUEUE_MAX: usize = 4 * ATTACH_WINDOW;
/// How long a task and its client wait for each other.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for receiving a complete message from a caller that has a quota.
pub const MESSAGE_RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many milliseconds a manager can be unresponsive before it is considered down.
pub const MANAGER_SILENT_MS: u64 = 3_000;
/// The number of certificate renewals allowed per node within `RENEWALS_WINDOW_SECS`. This is far
/// more than root CA rotations need.
pub const RENEWALS_MAX: u32 = 60;
pub const RENEWALS_WINDOW_SECS: u64 = 600;
/// The number of join token slots reserved for root, so that other users cannot exhaust them.
pub const TOKENS_FOR_ROOT: usize = 100;
/// The divisor for root's reserve: one tenth of the memory budget and of the task limit is reserved
/// for root. Concurrent calls on different managers can take other users past their limit, but by
/// less than this reserve.
pub const ROOT_RESERVE_DIVISOR: u64 = 10;
/// How long before a certificate expires to warn that renewal is overdue. Short-lived certificates
/// use 15% of their lifetime instead, since they are renewed with at least 20% left.
pub const CERTIFICATE_WARN_SECS: u64 = 14 * 86_400;
/// The delay before a user can retry after a wrong unlock key. A 256-bit key cannot be guessed, but
/// callers should not be able to keep a locked manager busy.
pub const UNLOCK_PAUSE: Duration = Duration::from_secs(1);
/// The number of calls that a locked manager records in memory until it can write them to its audit
/// log.
pub const LOCKED_CALLS_KEPT: usize = 1_000;
/// How long the other managers have to lock their disks before the leader rotates the data key.
pub const KEY_AFTER_LOCK_DELAY: Duration = Duration::from_secs(4);
/// How long a command waits for the managers to lock their disks. Locking continues after the
/// timeout.
pub const DISK_LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a command that locks the managers' disks waits for unresponsive managers, which may be
/// down or locked.
pub const LOCK_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of disk keys per manager. Enabling autolock adds one, and older keys are kept
/// while audit records still need them.
pub const DISK_KEYS_MAX: u16 = 64;
/// How old a cluster must be before a missing backup schedule triggers a warning. This leaves time
/// to experiment without putting much data at risk.
pub const NO_BACKUPS_WARN_SECS: u64 = 86_400;
/// How long a root CA rotation waits for an unresponsive node. This is longer than a restart takes.
pub const ROOT_GRACE_SECS: u64 = 30;
/// The timeout for each external CA URL to issue a certificate, as in Swarm.
pub const EXTERNAL_CA_TIMEOUT: Duration = Duration::from_secs(5);
/// How long before expiry to warn about a certificate stored in a secret or config. Short-lived
/// certificates use a quarter of their lifetime instead, since most are renewed with a third left.
pub const STORED_CERTIFICATE_WARN_SECS: u64 = 30 * 86_400;
/// The longest configurable certificate lifetime. It equals the lifetime of a root CA.
pub const CERTIFICATE_LIFETIME_SECS_MAX: u64 = 3_650 * 86_400;
/// How long before the root CA expires to start warning.
pub const ROOT_WARN_SECS: u64 = 365 * 86_400;
/// How long a leader can be unresponsive before the cluster is considered to have no leader. Like
/// the other limits on a manager's silence, it grows with the `ElectionTimeout`.
pub const LEADER_SILENT_MS: u64 = 2_000;
/// How long `status`, readiness and metrics wait for a leader or a linearizable read. This is long
/// enough for an election at the default timeout. It does not grow with that setting, because a
/// scrape can wait three times, and Prometheus gives up after 10 s.
pub const HEALTH_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a status request waits for the other managers' reports, far longer than they normally
/// need.
pub const PEER_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the other managers' status reports are cached. Caching helps when a metrics scraper and
/// an operator request them at the same time.
pub const REPORT_CACHE_TTL: Duration = Duration::from_secs(1);
/// The maximum number of warnings accepted from another manager, and the maximum length of each
/// line. Both are several times what is needed.
pub const REPORT_WARNINGS_MAX: usize = 100;
pub const REPORT_TEXT_CHARS_MAX: usize = 1_000;
/// How long a manager waits for the reply to a probe, including the handshake.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a starting manager waits before it takes part in Raft, so that its peers can report any
/// managers that were removed while it was offline.
pub const START_PROBE_MAX: Duration = Duration::from_secs(2);
/// How long the leader waits for a round of heartbeats before it changes the voters. A member that
/// has been silent for this long counts as unresponsive.
pub const RESPONSIVE_MS: u64 = 1_000;
/// The maximum number of backup recipients. It is far more than a team needs for its members' keys
/// and its escrow keys.
pub const BACKUP_RECIPIENTS_MAX: usize = 100;
/// The minimum length of a backup passphrase. Anyone who guesses it gets every secret and the root
/// CA key.
pub const PASSPHRASE_BYTES_MIN: usize = 12;
/// The maximum size of a backup identity or passphrase, far larger than any real one.
pub const BACKUP_KEY_BYTES_MAX: usize = 64 * 1024;
/// The chunk size for streaming a backup over the socket, equal to four `age` chunks.
pub const BACKUP_PIECE_BYTES: usize = 256 * 1024;
/// The maximum number of backups being written or read at once. Each may hold an extra copy of the
/// state.
pub const BACKUPS_AT_ONCE: usize = 2;
/// The timeout for each backup chunk. Without it, a stalled client would hold a slot forever.
pub const BACKUP_PIECE_MS_MAX: u64 = 60_000;
/// The shortest allowed backup interval. Such a short interval is only useful for trying out
/// scheduled backups.
pub const BACKUP_EVERY_SECS_MIN: u64 = 2;
/// The longest backup interval. A backup more than a month old is of little use.
pub const BACKUP_EVERY_SECS_MAX: u64 = 31 * 86_400;
/// The default number of scheduled backups to keep: a week of daily backups.
pub const BACKUP_KEEP_DEFAULT: u32 = 7;
/// The largest configurable number of scheduled backups to keep: a month of hourly backups.
pub const BACKUP_KEEP_MAX: u32 = 1_000;
/// The maximum length of the backup directory's path, half the kernel's limit.
pub const BACKUP_DIR_BYTES_MAX: usize = 2_048;
/// The maximum stored length of a backup's failure reason.
pub const BACKUP_FAILURE_BYTES_MAX: usize = 512;
/// The initial delay before retrying a failed backup. It doubles each time, up to the backup
/// interval.
pub const BACKUP_RETRY_SECS: u64 = 30;
/// The timeout for taking one backup, many times what the largest state needs on a slow disk.
pub const BACKUP_TIMEOUT_SECS: u64 = 1_800;
/// The minimum time that a backup must be overdue to trigger an urgent warning.
pub const BACKUP_LATE_SECS: u64 = 600;
/// How often a manager polls the others' clocks. This catches a drifting clock well before it
/// exceeds the limits.
pub const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a clock measurement stays valid.
pub const CLOCK_READING_TTL_NS: u64 = 30_000_000_000;
/// The clock offset that triggers a warning. NTP stays far below this.
pub const CLOCK_WARN_NS: u64 = 1_000_000_000;
/// The clock offset at which the warning becomes urgent. It is twice `STAMP_AHEAD_NS`. Much larger
/// offsets also prevent nodes from joining.
pub const CLOCK_BAD_NS: u64 = 10_000_000_000;
/// The longest interval between checks for certificate renewal. One long timer would be unreliable,
/// because clocks get adjusted and machines sleep.
pub const RENEW_CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// The same for a node's own certificate, without which workers lose their sessions.
pub const NODE_RENEW_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before retrying a certificate renewal that failed or had to be postponed.
pub const RENEW_RETRY: Duration = Duration::from_secs(5);
/// The maximum clock offset, in either direction, between a joining node and the manager it
/// contacts. This is half the amount by which certificates are backdated.
pub const JOIN_CLOCKS_APART_SECS_MAX: u64 = 1_800;
/// How much longer a join waits for a new manager that is still receiving the cluster's data. After
/// that, the join continues in the background.
pub const JOIN_COPY_TIMEOUT: Duration = Duration::from_mins(5);

/// How often a node checks that its Docker Engine is responding.
pub const ENGINE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for checking that the Docker Engine is responding. An engine that is slower than
/// this is effectively stuck.
pub const ENGINE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an engine can be unresponsive before no new containers are scheduled on it. Most engine
/// restarts take less time.
pub const ENGINE_SILENT: Duration = Duration::from_secs(5);

/// How many tasks in a slot must fail in a row, each within `CRASH_WITHIN_NS` of starting, to
/// trigger a warning. One or two may be bad luck. Must be less than `TASK_HISTORY`.
pub const CRASHES_IN_A_ROW: usize = 3;
/// A task that ran longer than this before failing does not count toward a crash loop.
pub const CRASH_WITHIN_NS: u64 = 600_000_000_000;
/// A crash loop is over once a task has run for this long.
pub const TASK_STABLE_NS: u64 = 60_000_000_000;
/// How long a slot may have no task, beyond its restart delay, before it triggers a warning.
pub const TASK_MISSING_NS: u64 = 60_000_000_000;
/// How long a task may take to start, in addition to its health check periods, before it triggers a
/// warning. This leaves time to pull the image.
pub const TASK_STARTING_NS: u64 = 600_000_000_000;

/// The maximum number of nodes named in the warning about unresponsive Docker Engines.
pub const ENGINES_NAMED_MAX: usize = 10;

/// The worker heartbeat interval, as in Swarm.
pub const WORKER_BEAT: Duration = Duration::from_secs(5);
/// The heartbeat jitter, as in Swarm. It spreads out workers that connected at the same time.
pub const WORKER_BEAT_SPREAD: Duration = Duration::from_millis(500);
/// The number of missed heartbeats after which a worker is down, as in Swarm.
pub const WORKER_BEATS_MISSED_MAX: u32 = 3;
/// The number of heartbeats that a worker may miss after a leader change, as in Swarm. It is higher
/// than usual because workers must first find the new leader.
pub const WORKER_BEATS_MISSED_AT_FIRST: u32 = 6;
/// How long a new leader waits for a worker at most, while other workers are still reconnecting.
pub const RECONNECTING_MAX: Duration = Duration::from_mins(3);
/// The number of sessions that a node may open within `SESSIONS_WINDOW`, as in Swarm.
pub const SESSIONS_OPENED_MAX: u32 = 3;
/// The window for the session rate limit, as in Swarm.
pub const SESSIONS_WINDOW: Duration = Duration::from_secs(8);
/// The timeout for a worker's calls, including opening a session, and for a follower's calls to the
/// leader.
pub const WORKER_CALL_MAX: Duration = Duration::from_secs(5);
/// The initial retry delay when a worker cannot reach any manager, as in Swarm.
pub const SESSION_RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum retry delay when a worker cannot reach any manager, as in Swarm.
pub const SESSION_RETRY_MAX: Duration = Duration::from_secs(8);
/// The maximum size of the machine labels that a worker reports. Every manager keeps each node's
/// record in memory.
pub const MACHINE_LABEL_BYTES_MAX: usize = 4 * 1024;
/// The maximum size of a message between a node and the managers. Certificates and node
/// descriptions are far smaller.
pub const NODE_MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// The maximum size of a message that delivers tasks and their secret and config values to a node.
/// The sender stops adding values once a message reaches half this size, so the last value always
/// fits.
pub const ASSIGNMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The buffer size in each direction for a connection that is forwarded to the leader.
pub const SPLICE_BYTES: usize = 4 * 1024;
/// A forwarded connection is closed if either side reads nothing for this long.
pub const SPLICE_STALLS_MAX: Duration = Duration::from_secs(10);
/// The maximum size of the manager list. Each manager's entry takes about 200 bytes including its
/// keys, plus the space for any key rollovers.
pub const MANAGER_LIST_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of managers in the list that a worker receives and stores.
pub const MANAGERS_LISTED_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS_DOC: &str = include_str!("../../../docs/reference/limits.md");

    #[test]
    fn documented_limits_match_the_constants() {
        let kib = 1 << 10;
        let mib = 1 << 20;
        let day = 86_400;
        for (row, value, documented) in [
            ("name of a secret", NAME_BYTES_MAX, 64),
            ("name of a service", SERVICE_NAME_BYTES_MAX, 63),
            ("labels of one object", LABEL_BYTES_MAX / kib, 256),
            ("in one request", BATCH_MAX, 10_000),
            ("configs of one service", GRANTS_MAX, 1_000),
            ("environment of a service", COMMAND_BYTES_MAX / mib, 1),
            ("labels of a service", SERVICE_ENTRIES_MAX, 5_000),
            ("list of a container", CONTAINER_ENTRIES_MAX, 100),
            ("preferences of a service", PLACEMENTS_MAX, 100),
        ] {
            let line = LIMITS_DOC.lines().find(|line| line.contains(row)).unwrap();
            let number: String = line.chars().filter(char::is_ascii_digit).collect();
            assert!(value == documented && number.starts_with(&documented.to_string()), "{line}");
        }
        assert_eq!((REENROLL_GRACE_SECS / day, TOKEN_TTL_SECS_MAX / day), (30, 3_650));
    }
}
