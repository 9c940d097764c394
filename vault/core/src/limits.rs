//! Every bound of the product, in one place, each with its reason. `docs/reference/limits.md` has those that users meet.

use std::time::Duration;

use crate::token_bucket::Rate;

/// A secret's value is shorter than this. Swarm's limit, exclusive as there.
pub const SECRET_BYTES_END: usize = 512_000;
/// A config's value is shorter than this. Swarm's limit, exclusive as there.
pub const CONFIG_BYTES_END: usize = 1_024_000;
/// Swarm's limit for the name of a secret or config.
pub const NAME_BYTES_MAX: usize = 64;
/// Swarm's limit for the name of a service: one DNS label.
pub const SERVICE_NAME_BYTES_MAX: usize = 63;
/// All labels of one object together. Swarm has only its transaction size of 1.5 MiB; a page of a list is
/// bounded in bytes besides.
pub const LABEL_BYTES_MAX: usize = 256 * 1024;
/// One request or answer. gRPC's customary limit, and twice the largest value.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Command, arguments and environment of one service together. The kernel's own limit is 2 MiB; an
/// entry of the log stays well below a request.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;
/// Secrets that one service may be granted. A task's directory is listed in one go.
pub const GRANTS_MAX: usize = 1_000;
/// Arguments of a service's command; the same of its environment entries and of its labels. What a service is and
/// all that its tasks were before is read as one record, whose parts are bounded.
pub const SERVICE_ENTRIES_MAX: usize = 5_000;
/// Mounts of a container, its ports, and each other list of its options.
pub const CONTAINER_ENTRIES_MAX: usize = 100;
/// Of a network, and of an alias in it: a stack's name and another one, with room to spare.
pub const NETWORK_NAME_BYTES_MAX: usize = 128;
/// The least that a container can be held to: a thousandth of a processor. Swarm's.
pub const NANO_CPUS_MIN: u64 = 1_000_000;
/// The same of memory. Swarm's.
pub const MEMORY_LIMIT_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Tasks of one service. A page of one list, ten times over.
pub const REPLICAS_MAX: u64 = 10_000;
/// Tasks of all services together: the scheduler looks at each of them at every change, which takes a fraction of a second
/// for so many.
pub const TASKS_MAX: u64 = 50_000;
/// People and programs with an identity. Some questions, such as who may read a secret, look at each of them.
pub const IDENTITIES_MAX: usize = 10_000;
/// Groups that people make.
pub const GROUPS_MAX: usize = 1_000;
/// Bindings of all identities and groups together.
pub const BINDINGS_MAX: usize = 10_000;
/// Bindings of one identity or group: a decision walks those of the caller and of its groups.
pub const SUBJECT_BINDINGS_MAX: usize = 100;
/// Groups that one identity is in, for the same reason.
pub const IDENTITY_GROUPS_MAX: usize = 32;
/// SSH keys and users of one identity.
pub const IDENTITY_LOGINS_MAX: usize = 16;
/// Sessions of one identity. One more, and its oldest ends.
pub const IDENTITY_SESSIONS_MAX: usize = 50;
/// Sessions of all identities: some 10 MB.
pub const SESSIONS_MAX: usize = 50_000;
/// A session lasts a working day.
pub const SESSION_NS: u64 = 12 * 3_600 * 1_000_000_000;
/// A session of a pipeline or another program lasts for a job.
pub const PROGRAM_SESSION_NS: u64 = 3_600 * 1_000_000_000;
/// Sessions of all programs, beside those of people. One more, and the identity with the most loses its oldest.
pub const PROGRAM_SESSIONS_MAX: usize = 50_000;
/// Issuers of JWTs: a login looks at each of them.
pub const ISSUERS_MAX: usize = 64;
/// The name of an issuer: it begins the names of its groups and of its newcomers.
pub const ISSUER_NAME_BYTES_MAX: usize = 24;
/// An OIDC client's ID, its scopes, and the name of its claim of groups.
pub const ISSUER_FIELD_BYTES_MAX: usize = 255;
/// The certificates that an issuer is known by: strangers are sent those of all providers of OIDC.
pub const ISSUER_CA_BYTES_MAX: usize = 16 << 10;
/// An issuer's keys, and what it says of itself.
pub const ISSUER_ANSWER_BYTES_MAX: usize = 256 << 10;
/// Claims that one login names.
pub const LOGIN_CLAIMS_MAX: usize = 8;
/// The name of a claim, its value, and a group that a provider tells. OpenID Connect allows so many for `sub`.
pub const CLAIM_BYTES_MAX: usize = 255;
/// Tokens of one identity: two, so that one can be replaced without a pause.
pub const IDENTITY_TOKENS_MAX: usize = 2;
/// A program's token lasts so long if nothing is said.
pub const ACCESS_TOKEN_NS: u64 = 90 * 86_400 * 1_000_000_000;
/// And a year at most, also a leap year.
pub const ACCESS_TOKEN_NS_MAX: u64 = 366 * 86_400 * 1_000_000_000;
/// Networks that a token may be used from.
pub const TOKEN_NETWORKS_MAX: usize = 16;
/// An invitation lasts for the way through a chat, where it then stays.
pub const INVITATION_NS: u64 = 15 * 60 * 1_000_000_000;
/// Of a login: time to type a passphrase, or to touch a key. A signature that was made in advance is worth nothing.
pub const CHALLENGE_SECS: u64 = 120;
/// Calls that read values, of one person on one manager: the audit's room for reads then lasts days at least.
pub const READS: Rate = Rate { burst: 10_000, every_secs: 1 };
/// Logins of one person on one manager, and logins with one JWT: a job that loops leaves room for the other jobs.
pub const LOGINS: Rate = Rate { burst: 1_000, every_secs: 5 };
/// Logins of one program on one manager: as many as its reads.
pub const PROGRAM_LOGINS: Rate = READS;
/// Calls that compare a value with the current one, miss, and change nothing: of one person on one manager.
pub const GUESSES: Rate = Rate { burst: 1_000, every_secs: 10 };
/// Processes and threads of a command's task, unless its service says otherwise: more than programs need, too few to press a node.
pub const TASK_PIDS_DEFAULT: u64 = 4_096;
/// Memory that all tasks of commands leave at least, for the daemon and the system.
pub const TASKS_MEMORY_LEFT_BYTES: u64 = 512 << 20;
/// Members that one change of a group names: the audit keeps all of them.
pub const GROUP_CHANGE_MAX: usize = 100;
/// A request for a role waits for an approval so long.
pub const ACCESS_REQUEST_NS: u64 = 3_600 * 1_000_000_000;
/// Requests of that last hour, open or not: of one identity, and of all.
pub const IDENTITY_REQUESTS_MAX: usize = 10;
pub const ACCESS_REQUESTS_MAX: usize = 5_000;
/// What can be asked for at most. What is needed for longer is a grant.
pub const REQUESTED_DAYS_MAX: u64 = 30;
/// The reason of a request, with its escapes: the audit keeps all of it.
pub const REASON_BYTES_MAX: usize = 200;
/// A policy file goes in one call.
pub const POLICY_FILE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Changes of one apply, and the bytes of their description: one record of the audit holds all of them.
pub const PLAN_CHANGES_MAX: usize = 1_000;
pub const PLAN_BYTES_MAX: usize = 60_000;
/// Values of one read: the audit names all of them.
pub const READ_VALUES_MAX: usize = 1_000;
/// User IDs from here on are lent to tasks, and are never a person's.
pub const TASK_USERS_FIRST: u32 = 1_879_048_192;
/// Objects on one page of a list, when the caller names no number.
pub const PAGE_DEFAULT: usize = 100;
/// Bytes of one page of a list: what a client of gRPC takes by default is twice as much.
pub const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Objects on one page of a list at most.
pub const PAGE_MAX: usize = 1_000;
/// A file's name below `/run/secrets`: the file system's own limit.
pub const TARGET_BYTES_MAX: usize = 255;
/// Directories that such a file may be in, one inside the other. Each is a node of its own, three times for each task.
pub const TARGET_DEPTH_MAX: usize = 8;
/// How deep a template may be nested. Each level takes some of the stack.
pub const TEMPLATE_DEPTH_MAX: usize = 100;
/// Bytes that filling in all templates of one task may move: part of a second, and sixty times the largest config.
pub const TEMPLATE_WORK_MAX: usize = 64 << 20;
/// The part of that which is done at once. Templates that need more wait for a thread of their own.
pub const TEMPLATE_QUICK_WORK_MAX: usize = 1 << 20;
/// Answers that are remembered, so that a request that is sent again acts once.
pub const REQUESTS_KEPT: usize = 4_096;
/// Objects that all of them together name: those of the fifty largest batches, some 15 MB.
pub const REQUEST_OBJECTS_KEPT: usize = 500_000;
/// Tasks that are kept for each slot of a service, to be looked at, if the cluster names no number. Swarm's default.
pub const TASK_HISTORY: usize = 5;
/// The most that it can name: each stays in every manager's memory, and the scheduler looks at all of them.
pub const TASK_HISTORY_MAX: u32 = 100;
/// Versions of a secret or config that are kept, if the user names no number.
pub const VERSIONS_KEPT_DEFAULT: u32 = 5;
/// Versions that can be asked to be kept. A rotation every hour is then kept for four days.
pub const VERSIONS_KEPT_MAX: u32 = 100;
/// Labels that point to versions of one object, the three of our own among them.
pub const VERSION_LABELS_MAX: usize = 32;
/// Objects in one batch: some 4 MiB of the smallest possible requests.
pub const BATCH_MAX: usize = 10_000;
/// Memory that secrets, configs and services may take, if the operator names no number: what a manager of 2 GiB can
/// hold while a snapshot is being written.
pub const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// The percentage of that memory, and of all tasks, that one team may use: three more fit beside it.
pub const PREFIX_SHARE_DEFAULT: u8 = 25;
/// Values that are sealed anew with one command while a data key is rotated: a few milliseconds of work.
pub const RESEAL_BATCH_BYTES: usize = 1 << 20;
/// Events that are remembered for watchers who come back.
pub const EVENTS_KEPT: usize = 100_000;
/// Bytes of what they say of changes, beside the names that objects have themselves.
pub const EVENT_TEXT_BYTES_KEPT: usize = 16 << 20;
/// Filters of one list: a client that looks up what a service is granted names each.
pub const FILTERS_MAX: usize = GRANTS_MAX;
/// A write or flush that has not returned for so long hangs: new writes are refused. Far above what a disk
/// takes that works, and below the patience of most callers.
pub const DISK_HANGS_AFTER: Duration = Duration::from_secs(1);
/// A write or flush that has not returned for so long is given up, and the process with it. A disk over a
/// network often comes back within half a minute.
pub const DISK_LOST_AFTER: Duration = Duration::from_secs(30);
/// How long an ended task waits for its successor. Swarm's default.
pub const RESTART_DELAY_NS: u64 = 5_000_000_000;
/// Tasks of a slot that are rejected one after the other come each after twice the time, from this on and up to that: where
/// nobody can start them, nothing is gained by haste.
pub const REJECTED_DELAY_NS_MIN: u64 = 1_000_000_000;
pub const REJECTED_DELAY_NS_MAX: u64 = 300_000_000_000;
/// A node that has rejected so many containers in a row gets others only if no other node fits.
pub const REJECTED_IN_A_ROW: usize = 3;
/// So long after the last of them: then it is tried again.
pub const NODE_AVOIDED_NS: u64 = 300_000_000_000;
/// How long a task may take to end after it was told to. Docker's default.
pub const STOP_GRACE_NS: u64 = 10_000_000_000;
/// Each time that a service names, from a delay to a window: what is longer is a mistake.
pub const SERVICE_TIME_NS_MAX: u64 = 7 * 86_400 * 1_000_000_000;
/// How long a new task is watched for while a service is updated. Swarm's default.
pub const MONITOR_NS: u64 = 5_000_000_000;
/// Between two questions whether a task is well, and what an answer may take. Docker's default.
pub const HEALTH_INTERVAL_NS: u64 = 30_000_000_000;
/// The same while a task is given time to start. Docker's default.
pub const HEALTH_START_INTERVAL_NS: u64 = 5_000_000_000;
/// Bad answers in a row. Docker's default.
pub const HEALTH_RETRIES: u32 = 3;
/// The shortest of these times. Docker's own.
pub const HEALTH_TIME_NS_MIN: u64 = 1_000_000;
/// What tasks of a service were before and some still run by: an update every few seconds, with tasks that take
/// their time to stop.
pub const FORMER_SPECS_MAX: usize = 10;
/// Constraints and preferences of one service.
pub const PLACEMENTS_MAX: usize = 100;
/// Bytes of one of them.
pub const PLACEMENT_BYTES_MAX: usize = 1_024;
/// Seconds after which the tasks of a node that is down are given up for good. Swarm's time.
pub const NODE_LOST_SECS: u64 = 86_400;
/// A task's host name: the kernel's own limit is one more.
pub const HOSTNAME_BYTES_MAX: usize = 63;
/// A template that gives one: each of Swarm's fields fits several times.
pub const HOSTNAME_TEMPLATE_BYTES_MAX: usize = 1_024;
/// The name of a plugin that gives secrets.
pub const DRIVER_NAME_BYTES_MAX: usize = 64;
/// A repository's name, as registries bound it.
pub const IMAGE_NAME_BYTES_MAX: usize = 255;
/// The same with a tag and a digest.
pub const IMAGE_BYTES_MAX: usize = 600;
/// The name of a container's user, and of a group.
pub const IMAGE_USER_BYTES_MAX: usize = 255;
/// The path of a task's working directory: the kernel's own limit.
pub const WORKDIR_BYTES_MAX: usize = 4_095;
/// Task changes in one command: bounds an entry of the log to about 100 KiB.
pub const TASK_CHANGES_MAX: usize = 500;
/// The specification size that counts as one task against the limit. A larger one counts as several.
pub const TASK_UNIT_BYTES: u64 = 8 << 10;
/// The paths and names of all mounts of a container. Each is compared with each of its files.
pub const MOUNTS_BYTES_MAX: usize = 16 << 10;
/// Labels of one object. However short, each takes memory.
pub const LABELS_MAX: usize = 10_000;
/// `status` warns of a task that has been stopping for longer.
pub const TASK_STOPPING_NS: u64 = 30_000_000_000;
/// Services that a refusal names as holders of a version: a few lines of a terminal.
pub const HOLDERS_NAMED_MAX: usize = 20;
/// Held versions in one command of reports: some 300 KiB of log.
pub const HELD_REPORTED_MAX: usize = 10_000;
/// Nodes that an ambiguous reference is said to fit: two are enough to see what is wrong.
pub const NODES_NAMED_MAX: usize = 5;
/// From this length on, a name that is also the beginning of another object's ID is no accident.
pub const ALIKE_BYTES_MIN: usize = 8;
/// Volumes, containers and units in one node's report: at most 300 KiB of names.
pub const CONSUMERS_MAX: usize = 1_000;
/// A name or a reason in that report. Unit names have at most 255 bytes.
pub const CONSUMER_TEXT_BYTES_MAX: usize = 256;
/// How long a holder may keep an old version before `status` warns: time for a short rolling update.
pub const LAG_WARN_SECS: u64 = 60;
/// Holders that are shown of one object: a tenth of a page of a list.
pub const HOLDERS_SHOWN_MAX: usize = 1_000;
/// A task's last error, as kept in the state.
pub const TASK_ERROR_BYTES_MAX: usize = 1_024;
/// How far a stamp may run ahead of the time that really passed: clocks that are kept in step by NTP differ
/// by less, and are moved by less at once.
pub const STAMP_AHEAD_NS: u64 = 5_000_000_000;
/// How long the clock of a lone manager must keep to a jump before stamps follow it: longer than a
/// correction that is itself corrected.
pub const CLOCK_JUMP_HOLDS_NS: u64 = 10_000_000_000;
/// A clock that is further ahead of the last stamp at a start is named: nobody is down for a year.
pub const CLOCK_AWAY_NS: u64 = 365 * 24 * 3_600 * 1_000_000_000;
/// Milliseconds to reach another node: networks that take longer are broken for Raft anyway.
pub const DIAL_MS_MAX: u64 = 2_000;
/// Milliseconds that a node which was away waits for each manager to say who the managers are: one that was removed
/// meanwhile must not be believed because the others are slower.
pub const MANAGER_POLL_MS_MAX: u64 = 2_000;
/// Milliseconds until somebody who was dialled in vain is dialled again, for each purpose: 50 times a second at most.
pub const DIAL_PAUSE_MS: u64 = 20;
/// Milliseconds for a TLS handshake: half-open connections go after it.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Milliseconds that a follower waits for the leader's answer before it asks again.
pub const FORWARD_MS_MAX: u64 = 5_000;
/// Bytes of one message between managers: one entry may be as large as a request, and travels whole.
pub const PEER_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of one piece of a snapshot on its way to another manager.
pub const SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;
/// Bytes of a snapshot that is taken from another manager: far above any memory budget.
pub const SNAPSHOT_FILE_BYTES_MAX: u64 = 64 << 30;
/// Nodes of a cluster, ten times what it is built for.
pub const NODES_MAX: usize = 10_000;
/// Places among them that workers do not take: whoever has the workers' token cannot keep managers out. More than one
/// manager admits at one time.
pub const NODES_FOR_MANAGERS: usize = 1_000;
/// Seconds after its certificate's end for which a node comes back by itself. Longer than any holiday of a machine.
pub const RETURN_SECS: u64 = 30 * 86_400;
/// Seconds for which an operator may let a node come back whose certificate ended before that.
pub const REENROLL_SECS_MAX: u64 = 30 * 86_400;
/// Seconds that a removed node is remembered after its last certificate has ended.
pub const REMOVED_KEPT_SECS: u64 = 7 * 24 * 3_600;
/// Certificates whose records stand in the state, the newest of all: of a thousand nodes, those of more than a year.
pub const ISSUED_KEPT: usize = 8_192;
/// Serial numbers of certificates that were taken back: a few for each node that there may be.
pub const REVOKED_KEPT: usize = 65_536;
/// Join tokens beside the two standing ones, those that ended lately among them: each joining node looks through
/// all of them.
pub const TOKENS_MAX: usize = 1_000;
/// Seconds that a token is remembered after its end: who lost an answer asks again within minutes, and an operator
/// may look a week back.
pub const TOKENS_KEPT_SECS: u64 = 7 * 86_400;
/// Seconds that a token may be asked to live. Longer is for ever.
pub const TOKEN_TTL_SECS_MAX: u64 = 3_650 * 86_400;
/// Entries that a new manager may be behind when it gets its vote: a moment's work at any rate.
pub const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// Bytes of a host name or a version that a node says of itself.
pub const HOST_BYTES_MAX: usize = 255;
/// Connections to the node port of nodes that proved who they are: a few for each of a thousand nodes. One more, and the
/// address with the most loses its oldest; the same of each bound below.
pub const NODE_CONNECTIONS_MAX: usize = 8_192;
/// The same of managers: they never compete with other nodes.
pub const MANAGER_CONNECTIONS_MAX: usize = 1_024;
/// Handshakes from addresses of known nodes: of a thousand that connect again at one moment. Each is a few milliseconds of
/// work, or one that never comes.
pub const NODE_HANDSHAKES_MAX: usize = 1_024;
/// Of those, from one address.
pub const NODE_HANDSHAKES_EACH_MAX: usize = 256;
/// Handshakes from addresses in managers' records.
pub const MANAGER_HANDSHAKES_MAX: usize = 256;
/// Handshakes from all other addresses.
pub const STRANGER_HANDSHAKES_MAX: usize = 256;
/// Bytes of the other side's part of a handshake: ours have a tenth of it.
pub const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;
/// KiB of audit records that wait for a slow reader: a record names up to 1,000 objects.
pub const AUDIT_CALL_KIB: usize = 512;
/// Connections of callers that proved nothing: they may ask for the root and for a certificate, which takes a moment.
pub const STRANGERS_MAX: usize = 128;
/// How long such a connection may stay: certificates wait for an election, or for an external CA.
pub const STRANGER_STAYS_MAX: Duration = Duration::from_secs(30);
/// Calls open on one.
pub const STRANGER_CALLS_MAX: u32 = 4;
/// Bytes of one message: a request for a certificate has less than 5 KiB.
pub const STRANGER_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Bytes of all that one may say: whatever it says, it takes little memory.
pub const STRANGER_BYTES_MAX: usize = 128 * 1024;
/// KiB of unfinished messages and running calls that a daemon holds for one caller: sixteen of the longest messages. Root and
/// managers have no quota.
pub const CALLER_QUOTA_KIB: usize = 64 * 1024;
/// The least of it that one call takes, until its answer is sent: for headers and what is queued.
pub const CALL_KIB: usize = 64;
/// A message of such a caller has to arrive within this time.
pub const MESSAGE_PATIENCE: Duration = Duration::from_secs(30);
/// Milliseconds of silence after which a manager counts as down.
pub const MANAGER_SILENT_MS: u64 = 3_000;
/// Certificates that one node may renew within so many seconds: far more than rotations of the root want.
pub const RENEWALS_MAX: u32 = 60;
pub const RENEWALS_WINDOW_SECS: u64 = 600;
/// Join tokens that only root may still create: nobody else can take all places.
pub const TOKENS_FOR_ROOT: usize = 100;
/// One part in so many of the memory budget, and of all tasks, is for root alone: more than calls can add that are judged at one time by
/// different managers.
pub const SHARE_FOR_ROOT: u64 = 10;
/// Seconds before a certificate's end from which on it is warned of: renewal should be long done. Of one that lives shortly 15 %
/// of its life, for it is renewed with 20 % left at the latest.
pub const CERTIFICATE_WARN_SECS: u64 = 14 * 86_400;
/// After a wrong unlock key, the same user's next one is looked at so much later: a key of 256 bits is not guessed, but
/// no caller shall keep a locked manager busy either.
pub const UNLOCK_PAUSE: Duration = Duration::from_secs(1);
/// Calls to a locked manager that are remembered until its audit can be written.
pub const LOCKED_CALLS_KEPT: usize = 1_000;
/// Time that the other managers get to lock their disks before the leader rotates the data key.
pub const KEY_AFTER_LOCK_DELAY: Duration = Duration::from_secs(4);
/// How long a command waits for the managers to lock their disks. They continue without it.
pub const LOCK_PATIENCE: Duration = Duration::from_secs(30);
/// How long that command waits for managers that do not respond: they may be down or locked.
pub const LOCK_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Disk keys that one manager remembers: one for each time that autolock went on while the audit still holds
/// records of before.
pub const DISK_KEYS_MAX: u16 = 64;
/// Seconds from a cluster's founding after which it is warned of if no backups are scheduled: time to try things,
/// and less than anybody likes to lose.
pub const BACKUPS_WANTED_AFTER_SECS: u64 = 86_400;
/// Seconds of silence after which a node is not waited for by a rotation of the root: longer than a restart.
pub const ROOT_GRACE_SECS: u64 = 30;
/// How long each address of an external CA has to give a certificate. Swarm's number.
pub const EXTERNAL_CA_PATIENCE: Duration = Duration::from_secs(5);
/// Seconds before the end of a certificate that is stored as a secret or config, from which on it is warned of. Of one that lives
/// shortly a quarter of its life: most are renewed with a third left.
pub const STORED_CERTIFICATE_WARN_SECS: u64 = 30 * 86_400;
/// Seconds that certificates may be asked to live: as long as a root.
pub const CERTIFICATE_LIFETIME_SECS_MAX: u64 = 3_650 * 86_400;
/// Seconds before the root's end from which on it is warned of.
pub const ROOT_WARN_SECS: u64 = 365 * 86_400;
/// Milliseconds after which a leader that nobody hears counts as none: two elections at their longest.
pub const LEADER_SILENT_MS: u64 = 2_000;
/// How long `status`, readiness and metrics wait for a linearizable read. An election fits in.
pub const HEALTH_READ_TIMEOUT: Duration = Duration::from_millis(LEADER_SILENT_MS);
/// How long the other managers have to say what they know, when somebody asks how the cluster stands: far more than they need.
pub const REPORT_PATIENCE: Duration = Duration::from_secs(1);
/// For how long they are not asked again: a scraper and somebody at a terminal may come together.
pub const REPORT_KNOWN_FOR: Duration = Duration::from_secs(1);
/// Warnings that are taken of one other manager, several times those that there are; the same for characters of a line.
pub const REPORT_WARNINGS_MAX: usize = 100;
pub const REPORT_TEXT_CHARS_MAX: usize = 1_000;
/// How long a manager waits for the reply to a probe, including the handshake.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a starting manager waits for its peers' reports of removals before it takes part in Raft.
pub const START_PROBE_MAX: Duration = Duration::from_secs(2);
/// How long the leader waits for a round of heartbeats before it changes the voters.
pub const RESPONSIVE_MS: u64 = 1_000;
/// Recipients of one backup: a team and its escrow, many times over.
pub const BACKUP_RECIPIENTS_MAX: usize = 100;
/// Bytes of a backup's passphrase at least: whoever guesses it has every secret and the root's key.
pub const PASSPHRASE_BYTES_MIN: usize = 12;
/// Bytes of an identity or a passphrase: many times any of them.
pub const BACKUP_KEY_BYTES_MAX: usize = 64 * 1024;
/// Bytes of one piece of a backup on its way through the socket: age's own pieces, four together.
pub const BACKUP_PIECE_BYTES: usize = 256 * 1024;
/// Backups that are written or read at one time: each may hold a state beside the one in use.
pub const BACKUPS_AT_ONCE: usize = 2;
/// Milliseconds that a backup's next piece may take: a client that stands still would hold a place for ever.
pub const BACKUP_PIECE_MS_MAX: u64 = 60_000;
/// Seconds between two scheduled backups at least: for those who try it out.
pub const BACKUP_EVERY_SECS_MIN: u64 = 2;
/// The same at most: what is older than a month is not missed by anybody who restores.
pub const BACKUP_EVERY_SECS_MAX: u64 = 31 * 86_400;
/// Scheduled backups that are kept, if the operator names no number: a week of one every day.
pub const BACKUP_KEEP_DEFAULT: u32 = 7;
/// Scheduled backups that can be asked to be kept: a month of one every hour.
pub const BACKUP_KEEP_MAX: u32 = 1_000;
/// Bytes of the path of the backups' directory: the kernel's own limit is twice as much.
pub const BACKUP_DIR_BYTES_MAX: usize = 2_048;
/// Bytes of why a backup failed, as kept in the state.
pub const BACKUP_FAILURE_BYTES_MAX: usize = 512;
/// Seconds until a failed backup is tried again; twice as long each time, up to the schedule's own.
pub const BACKUP_RETRY_SECS: u64 = 30;
/// Seconds that a manager may take for one: the largest state over a slow disk, many times over.
pub const BACKUP_TAKES_SECS_MAX: u64 = 1_800;
/// Seconds that the newest may be overdue at least before that is urgent.
pub const BACKUP_LATE_SECS: u64 = 600;
/// How often a manager asks the others for their clocks: well before a clock that runs away is out of bounds.
pub const CLOCK_ASK_EVERY: Duration = Duration::from_secs(5);
/// A clock that was last heard longer ago is not known.
pub const CLOCK_KNOWN_FOR: Duration = Duration::from_secs(30);
/// Nanoseconds from which on a difference of two clocks is warned of: NTP keeps far below.
pub const CLOCK_WARN_NS: u64 = 1_000_000_000;
/// Nanoseconds from which on it is urgent: twice what a stamp may run ahead, and joining is near its refusal.
pub const CLOCK_BAD_NS: u64 = 10_000_000_000;
/// How often a node looks whether its certificate is due, at least: clocks are set, and machines sleep.
pub const RENEW_LOOK_EVERY: Duration = Duration::from_hours(1);
/// After a renewal that failed, or could not be judged yet.
pub const RENEW_RETRY: Duration = Duration::from_secs(5);
/// Nanoseconds by which a clock may be ahead of the others where a certificate is issued: half of what certificates
/// are backdated by.
pub const RENEW_AHEAD_MAX_NS: u64 = 1_800_000_000_000;
/// Seconds by which the clocks of a joining node and of the manager that it asks may differ: as above, for either.
pub const JOIN_CLOCKS_APART_SECS_MAX: u64 = 1_800;

/// How often a node asks its Docker Engine whether it answers.
pub const ENGINE_ASK_EVERY: Duration = Duration::from_secs(2);
/// An engine that takes longer for this question does nothing else either.
pub const ENGINE_ANSWER_MAX: Duration = Duration::from_secs(5);
/// An engine that has not answered for so long gets no containers. Most are back sooner when they are started anew.
pub const ENGINE_SILENT: Duration = Duration::from_secs(5);

/// Tasks of one slot that fail in a row, each within `CRASH_WITHIN_NS` of its start, before it is warned of: one or two may be
/// bad luck. Fewer than `TASK_HISTORY`.
pub const CRASHES_IN_A_ROW: usize = 3;
/// A task that ran for longer than this before it failed is no part of a crash loop.
pub const CRASH_WITHIN_NS: u64 = 600_000_000_000;
/// A task that has run for so long ends a crash loop.
pub const TASK_STABLE_NS: u64 = 60_000_000_000;
/// How long a slot may be without any task, beyond its restart delay, before it is warned of.
pub const TASK_MISSING_NS: u64 = 60_000_000_000;
/// The same while a task is starting, beyond the times of its health check: its image may have to be pulled.
pub const TASK_STARTING_NS: u64 = 600_000_000_000;

/// Nodes that one warning names. It says how many more there are.
pub const ENGINES_NAMED_MAX: usize = 10;

/// How often a worker is to be heard of. Swarm's time.
pub const WORKER_BEAT: Duration = Duration::from_secs(5);
/// A worker asks so much earlier or later, by chance: those that came together do not stay together. Swarm's time.
pub const WORKER_BEAT_SPREAD: Duration = Duration::from_millis(500);
/// A worker that was not heard of for so many times is down. Swarm's number.
pub const WORKER_BEATS_MISSED_MAX: u32 = 3;
/// The same under a new leader, which has to be found first. Swarm's number.
pub const WORKER_BEATS_MISSED_AT_FIRST: u32 = 6;
/// Sessions that a node may begin within `SESSIONS_WINDOW`. Swarm's number.
pub const SESSIONS_BEGUN_MAX: u32 = 3;
/// Swarm's time.
pub const SESSIONS_WINDOW: Duration = Duration::from_secs(8);
/// What a worker may take to begin a session, or to be answered; and a follower to be answered by who leads.
pub const WORKER_CALL_MAX: Duration = Duration::from_secs(5);
/// A worker that finds no manager tries again after this, at first. Swarm's time.
pub const SESSION_RETRY_FIRST: Duration = Duration::from_millis(100);
/// The same at most. Swarm's time.
pub const SESSION_RETRY_MOST: Duration = Duration::from_secs(8);
/// Bytes of the labels that a worker's daemon says of its machine: each record is in every manager's memory.
pub const MACHINE_LABEL_BYTES_MAX: usize = 4 * 1024;
/// Bytes of one message of a node to the managers, and back: certificates and a description are far smaller.
pub const NODE_MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// Bytes of one message about a node's tasks and of what they read; half of that is full. One value fits besides.
pub const ASSIGNMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes that wait each way of a connection that is handed on to who leads.
pub const SPLICE_BYTES: usize = 4 * 1024;
/// A connection that is handed on ends if either side takes nothing for so long.
pub const SPLICE_STALLS_MAX: Duration = Duration::from_secs(10);
/// Bytes of a list of managers with their keys: some 200 for each, and their rollovers.
pub const MANAGER_LIST_BYTES_MAX: usize = 64 * 1024;
/// Managers that a worker is told of and remembers.
pub const MANAGERS_TOLD_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const TOLD: &str = include_str!("../../../docs/reference/limits.md");

    #[test]
    fn the_documentation_tells_what_holds() {
        let (kib, mib, day) = (1 << 10, 1 << 20, 86_400);
        for (row, value, told) in [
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
            let line = TOLD.lines().find(|line| line.contains(row)).unwrap();
            let number: String = line.chars().filter(char::is_ascii_digit).collect();
            assert!(value == told && number.starts_with(&told.to_string()), "{line}");
        }
        assert_eq!((RETURN_SECS / day, TOKEN_TTL_SECS_MAX / day), (30, 3_650));
    }
}
