package warning

// Entry documents one warning code.
type Entry struct {
	Code, Meaning string
	// Remedy applies to external servers, and to managed ones unless Managed is set.
	Remedy, Managed string
	// Commands is set if the remedy can include admin commands. TestRemedies in admin/node must then run them.
	Commands bool
}

// Section is a part of the catalog.
type Section struct {
	Title   string
	Entries []Entry
}

// Catalog returns all codes. It must not be modified. Released codes are never renamed.
func Catalog() []Section { return catalog }

// Lookup returns the entry of a code.
func Lookup(code string) (Entry, bool) {
	for _, section := range catalog {
		for _, e := range section.Entries {
			if e.Code == code {
				return e, true
			}
		}
	}
	return Entry{}, false
}

const (
	chooseCopy     = "Start the group's other servers. Otherwise compare the key counts and choose a copy; see [Server restarts](restarts.md)"
	removeLostNode = "Start the node. If its machine is permanently lost, run `codis node remove ID`"
	addRule        = "Run the suggested commands; see [Co-location rules](colocation.md)"
	raiseMemory    = "Free the [named consumer](memory.md#a-group-is-full), raise `maxmemory` on the group's servers, or rebalance if that is offered"
	raiseManaged   = "Free the named consumer, run `codis server config set maxmemory SIZE`, or rebalance or scale if that is offered"
	orSwitch       = ". An [unfit master](failover.md#sick-masters) can be switched over"
	moveServer     = "Make room on a node elsewhere, then run `codis scale`"
)

var catalog = []Section{{"Nodes and quorum", []Entry{
	{Code: "no-leader", Meaning: "No majority of the voters is reachable, so changes are impossible", Remedy: "Start the missing voters. If they are permanently lost, see [Quorum loss](recovery.md)"},
	{Code: "no-lease", Meaning: "The queried node has no lease, and behaves as `on-quorum-loss` says", Remedy: "Restore its connection to a leader, or repair its disk"},
	{Code: "leader-silent", Meaning: "The queried node has had no contact with the leader for 5 seconds", Remedy: "Check the network between the peer ports"},
	{Code: "unconfirmed", Meaning: "The leader cannot commit to a majority", Remedy: "Check the logs and disks of the listed voters"},
	{Code: "node-unreachable", Meaning: "The leader cannot reach a node", Remedy: removeLostNode, Commands: true},
	{Code: "node-silent", Meaning: "A node has stopped renewing its lease", Remedy: removeLostNode, Commands: true},
	{Code: "node-awaited", Meaning: "A quorum recovery or a reset has removed a node whose managed servers may still have data", Commands: true,
		Remedy: "Run `codis node reset --dir DIR --yes` on its machine, and start it with `--join`. If the machine is permanently lost, run `codis node remove ID`"},
	{Code: "node-behind", Meaning: "A running node has not adopted the current topology", Remedy: "Check its log and disk, or restart it"},
	{Code: "node-disk-slow", Meaning: "A node's last three writes to its Raft log took more than 0.5 s each", Remedy: "Check the [disk](troubleshooting.md#slow-disks) for throttling and other load"},
	{Code: "disk", Meaning: "A node cannot write its Raft log", Remedy: "Free some space or repair the disk"},
	{Code: "reload-failed", Meaning: "A node's last reload failed, so it still uses its previous passwords", Remedy: "Fix the reported cause, and [reload](configuration.md#reloading) the node again"},
	{Code: "clients-full", Meaning: "A node rejects clients because of `maxclients` or its limit on open files", Remedy: "Close idle clients with the setting `timeout`, or raise the limit"},
	{Code: "joining", Meaning: "The queried node is not a member yet", Remedy: "Its log shows what it is waiting for"},
	{Code: "removed", Meaning: "The queried node was removed from the cluster", Remedy: "Stop it. To rejoin, run `codis node reset --dir DIR --yes` and start it with `--join`"},
	{Code: "voters-few", Meaning: "With one or two voters, any failure loses the quorum", Remedy: "Run three nodes"},
	{Code: "voters-even", Meaning: "An even number of voters tolerates no more failures than one voter fewer", Remedy: "Add or remove a node"},
	{Code: "nonvoters", Meaning: "New nodes are catching up", Remedy: "None; they become voters automatically"},
	{Code: "versions", Meaning: "The nodes run different versions", Remedy: "Finish the [rolling upgrade](upgrade.md)"},
	{Code: "upgrade", Meaning: "The cluster still uses an older storage format", Remedy: "Upgrade every node"},
}}, {"Servers", []Entry{
	{Code: "server-down", Meaning: "A server does not respond. For a master, the evidence has the key count of each copy", Commands: true,
		Remedy:  "Restart it. If it is permanently lost, detach a replica, or force the promotion of a master's replica",
		Managed: "Its node restarts it, and a replica is replaced after `server-replace-after`. If a master is permanently lost, force the promotion of a replica"},
	{Code: "server-busy", Meaning: "A script or a slow command blocks a server", Commands: true,
		Remedy: "Wait, or run SCRIPT KILL or FUNCTION KILL on it. If a master's script has written and never finishes, force a promotion"},
	{Code: "server-denied", Meaning: "A server rejects the node because of credentials, TLS, protected mode or `maxclients`",
		Remedy:  "Fix the reported cause: set the credentials with `codis group auth`, or check the `backend-tls-*` settings",
		Managed: "Renew an expired certificate and load it with CONFIG SET `tls-cert-file`, or undo a direct change of the password"},
	{Code: "server-loading", Meaning: "A server is loading its data", Remedy: "Wait"},
	{Code: "server-syncing", Meaning: "A replica is in a full sync", Remedy: "Wait"},
	{Code: "masters-down", Meaning: "No group with slots has a usable master", Remedy: "Check the servers' machines and the network"},
	{Code: "master-role", Meaning: "A master reports that it is a replica", Commands: true,
		Remedy: "None if it still has the group's data. Otherwise promote a replica"},
	{Code: "replica-role", Meaning: "A replica reports that it is a master", Remedy: "None; its role is restored automatically"},
	{Code: "replica-link", Meaning: "A replica is not connected to its master", Remedy: "Check its log", Managed: "If it persists, check that the machines reach each other's server ports"},
	{Code: "replica-stale", Meaning: "A connected replica is more than `replica-max-delay` behind its master, and serves no reads", Remedy: "Check its load, and the network between it and its master"},
	{Code: "replica-diverged", Meaning: "A replica rejected replicated commands or lacks keys", Commands: true,
		Remedy:  "Give it its master's version and modules, then restart it or run CONFIG RESETSTAT on it",
		Managed: "Install the same version and modules on all machines, then detach it to have it replaced"},
	{Code: "replica-incompatible", Meaning: "A replica is too old to load its master's data, and keeps its own", Remedy: "Upgrade it", Commands: true,
		Managed: "Install the master's version on all machines, then run `codis server restart`"},
	{Code: "replica-differs", Meaning: "A replica's configuration differs from its master's", Remedy: "Configure it like its master"},
	{Code: "server-twice", Meaning: "Two addresses in a group lead to the same server", Remedy: "Detach the address that is listed as a replica", Commands: true},
	{Code: "server-limits", Meaning: "A server's configuration or ACL prevents a feature", Remedy: "Change the setting or grant the permission that the message names"},
	{Code: "unknown-replica", Meaning: "A server outside the group replicates from its master", Remedy: "Attach or stop it; if you do not know it, change the servers' password"},
	{Code: "sentinel", Meaning: "Sentinels monitor a server, and may start their own failover", Remedy: "Run SENTINEL REMOVE on each Sentinel"},
	{Code: "no-persistence", Meaning: "A master would restart empty", Remedy: "Set `appendonly yes`, or disable automatic restarts", Managed: "Undo the CONFIG SET that disabled `appendonly`"},
	{Code: "role-not-persisted", Meaning: "A server would restart in an outdated role", Remedy: "Give it a writable config file, and allow CONFIG REWRITE", Managed: "Check the free space and permissions of its directory"},
	{Code: "restart-unguarded", Meaning: "Replicas could synchronize with a master that restarts empty", Remedy: "Meet the requirements of the `restart-guard` setting"},
	{Code: "memory-high", Meaning: "A master with few or no keys that it may evict uses over 90% of `maxmemory`", Remedy: raiseMemory, Managed: raiseManaged, Commands: true},
	{Code: "memory-full", Meaning: "A master rejects writes with `-OOM`", Remedy: raiseMemory, Managed: raiseManaged, Commands: true},
	{Code: "mass-eviction", Meaning: "A master has evicted a quarter of its keys within a minute", Remedy: "Free the [named consumer](memory.md#a-group-is-full), or raise `maxmemory`"},
	{Code: "memory-resident", Meaning: "A server's resident memory exceeds its used memory by half, and by 64 MB", Commands: true,
		Remedy: "If the machine needs the memory, restart the server while it is a replica", Managed: "If the machine needs the memory, run `codis server restart`"},
	{Code: "refused", Meaning: "Clients get `-MISCONF`, `-READONLY`, `-NOREPLICAS` or `-NOPERM`", Commands: true,
		Remedy: "Fix the reported cause. If a master cannot persist its data, switch over to a replica"},
}}, {"Sick servers", []Entry{
	{Code: "disk-failing", Meaning: "A server cannot write to its disk, or less than 16 MB of its node's disk are free", Remedy: "Free some space or repair the disk" + orSwitch, Commands: true},
	{Code: "disk-slow", Meaning: "A server's disk has delayed it by 10 seconds or more", Remedy: "Check the disk" + orSwitch},
	{Code: "server-stalls", Meaning: "A server has repeatedly stopped responding without using the CPU", Remedy: "Check its machine for swapping, CPU limits and a slow disk" + orSwitch},
	{Code: "save-failing", Meaning: "A server's last AOF rewrite or snapshot failed, often in fork", Remedy: "Free memory or disk space, then run BGREWRITEAOF on it" + orSwitch},
	{Code: "server-crashing", Meaning: "Within 10 minutes, a managed server has crashed 3 times, or an external one has restarted 5 times",
		Remedy: "Fix the reported cause" + orSwitch},
	{Code: "clock-skew", Meaning: "The clock of a server or node differs from most others by more than 3 seconds", Remedy: "Synchronize it"},
	{Code: "server-refusing", Meaning: "A server has reached its own `maxclients` or `maxmemory-clients`", Remedy: "Close other programs' connections, or raise the limit"},
	{Code: "aof-deleted", Meaning: "Files of a running managed server's AOF were deleted within 10 minutes", Remedy: "Find out what deleted them. The AOF is rewritten automatically"},
	{Code: "sync-failing", Meaning: "A replica's full syncs keep failing, so further ones are delayed", Commands: true,
		Remedy: "Raise the master's `client-output-buffer-limit` for replicas if its log names it", Managed: "Raise `replica-output-buffer-limit` with `codis server config set`"},
	{Code: "step-failing", Meaning: "For a minute, the leader has failed to reconfigure or maintain a running server", Remedy: "Fix the reported error; the step is retried"},
	{Code: "host-setting", Meaning: "The host of a node with managed servers has a setting that does not suit Redis", Remedy: "Apply the reported fix"},
}}, {"Groups and failover", []Entry{
	{Code: "no-replica", Meaning: "A group has a single server", Remedy: "Start a server and run `codis group attach`", Managed: "Run `codis scale --replicas 1`", Commands: true},
	{Code: "group-empty", Meaning: "A group has no slots", Remedy: "Run `codis rebalance`, or delete the group", Managed: "Run `codis rebalance`", Commands: true},
	{Code: "shared-host", Meaning: "All servers of a group are on one host", Remedy: "Attach a replica elsewhere", Managed: moveServer, Commands: true},
	{Code: "shared-zone", Meaning: "All servers of a group are in one zone", Remedy: "Attach a replica elsewhere", Managed: moveServer, Commands: true},
	{Code: "observer-suspect", Meaning: "A master is unreachable, but too few voters can confirm it", Remedy: "Check the network between the nodes and the servers"},
	{Code: "failover-blocked", Meaning: "A majority finds a master down, but no automatic failover is possible", Remedy: "Restore the master. Once the leader finds it down too, `server-down` replaces this problem"},
	{Code: "failover-failed", Meaning: "A step of a promotion keeps failing", Remedy: "Fix the reported error; the step is retried"},
	{Code: "master-restarted", Meaning: "A restarted master is not used until the newest copy is known", Remedy: chooseCopy, Commands: true},
	{Code: "master-empty", Meaning: "A restarted master has less data than before, and no replica can be promoted automatically", Remedy: chooseCopy, Commands: true},
	{Code: "data-rollback", Meaning: "All copies restarted with older data", Remedy: "Check the data or restore a backup, then run `codis group ack`", Commands: true},
	{Code: "foreign-data", Meaning: "A server has data of another group, of another cluster or of unknown origin. It is neither served nor overwritten",
		Remedy: "Start each server with its own data at its own address. If no group needs the data, `codis group resync` overwrites a replica, and `codis group replace` accepts a master", Commands: true},
	{Code: "resync-blocked", Meaning: "A server has data that its master lacks, and no copy of it can be kept",
		Remedy: "Free disk space. If you accept the loss, run `codis group resync --force`", Commands: true},
	{Code: "journal-short", Meaning: "A node's journal reaches back less than half of `journal-max-age`, or cannot be written",
		Remedy: "Give the [journal](journal.md#retention-and-disk-space) more disk space, or lower the setting"},
	{Code: "kept-copy", Meaning: "The data of an overwritten server was kept", Remedy: "List the copies with `codis kept`, and [recover the keys](kept.md#get-keys-back) that you need"},
}}, {"Managed servers", []Entry{
	{Code: "automation-blocked", Meaning: "A step keeps failing, or no node has room for a server", Remedy: "Fix the reported cause, or add a node with `--servers`"},
	{Code: "automation-paused", Meaning: "`server-automation` is `no`. Failover and restarts after a crash continue", Remedy: "Run `codis config set server-automation yes`", Commands: true},
	{Code: "task-failed", Meaning: "The last scale, restart or restore failed", Remedy: "Fix the cause and repeat the command"},
	{Code: "supervisor", Meaning: "A node cannot start servers, such as on a full disk", Remedy: "Fix the reported cause on its machine"},
	{Code: "server-failed", Meaning: "A server has crashed, cannot start or rejects a setting", Remedy: "Its node retries. If that persists, read the server's log"},
	{Code: "group-lost", Meaning: "No server of a group has its data", Remedy: "Restore their directories. If no copy exists, run `codis server recreate GROUP --force`", Commands: true},
	{Code: "leftover-data", Meaning: "A node has directories of former servers, which may hold unique data", Remedy: "List them with `codis kept`"},
	{Code: "memory-overcommitted", Meaning: "The `maxmemory` of a node's servers exceeds its memory", Remedy: "Lower it with `codis server config set`, or add nodes", Commands: true},
}}, {"Slots and migration", []Entry{
	{Code: "slots-unassigned", Meaning: "Slots belong to no group", Remedy: "Run `codis assign auto`. If servers already have keys of these slots, assign each slot to the group that has them", Commands: true},
	{Code: "slots-held", Meaning: "A migration has paused slots for longer than `hold-deadline`", Remedy: "Restore the quorum, or repair the leader's disk; the leader then ends the pause"},
	{Code: "job-paused", Meaning: "A job is paused", Remedy: "Resume or cancel it", Commands: true},
	{Code: "job-reason", Meaning: "A job is waiting", Remedy: "Fix the reported cause; the job then continues"},
	{Code: "cross-slot", Meaning: "Commands or transactions use keys of several slots together", Remedy: addRule, Commands: true},
	{Code: "colocation-skew", Meaning: "Automatic co-location rules put most of the data or traffic in one group, or make it much larger than the average", Commands: true,
		Remedy: "See [When a rule is too wide](colocation.md#when-a-rule-is-too-wide)"},
	{Code: "colocation-full", Meaning: "Co-location rules fill a group to over 90% of `maxmemory`, while another group has room", Commands: true,
		Remedy: "Run `codis rebalance --by memory`, or see [When a rule is too wide](colocation.md#when-a-rule-is-too-wide)"},
	{Code: "name-conflict", Meaning: "An automatic rule has [quarantined](colocation.md#stranded-keys-and-name-conflicts) writes of a script", Remedy: "Inspect them with `codis fsck`, then run `codis fsck --repair --orphans`"},
	{Code: "script-keys", Meaning: "A script accesses undeclared keys outside its slot", Remedy: addRule, Commands: true},
}}, {"Sites", []Entry{
	{Code: "site-unreachable", Meaning: "No node or server of another [site](sites.md) responds", Remedy: "Restore the link. If the primary site is lost, [promote the standby](sites.md#the-primary-site-is-lost)"},
	{Code: "site-superseded", Meaning: "Another site has taken over, so this site serves no keys", Remedy: "Move the clients there, and [restore the link](sites.md#the-old-site-returns)", Commands: true},
	{Code: "site-abandoned", Meaning: "Nodes have not returned since a forced promotion, and may still accept writes", Remedy: "Keep clients away from them, and [bring them back or remove them](sites.md#the-old-site-returns)"},
	{Code: "standby-incomplete", Meaning: "The standby site has no copy of a group", Remedy: "Attach a replica with `--site`", Managed: "Wait for its synchronization; `codis sites` shows the state"},
	{Code: "standby-lag", Meaning: "The standby site lags by more than `standby-max-lag`", Remedy: "Check the link's bandwidth, and the clocks of both sites"},
}}, {"Security and backups", []Entry{
	{Code: "no-secret", Meaning: "The peer port has no secret", Remedy: "Start every node with the same `--secret`"},
	{Code: "node-cloned", Meaning: "A second process was started with a copy of a node's directory", Remedy: "[Stop the copy](nodes.md#copies-of-a-directory)"},
	{Code: "node-unprotected", Meaning: "A node lacks the authentication that the others require", Remedy: "Configure it like them, or start it with `--allow-unprotected`"},
	{Code: "rotation-waiting", Meaning: "A [rotation](rotation.md) cannot finish, so the old value may still be accepted", Commands: true,
		Remedy: "Start the node or server that it waits for. If a machine will stay down, repeat `codis secret rotate` with `--force`"},
	{Code: "secret-rejected", Meaning: "Another node rejects the queried node's cluster secret", Remedy: "[Give it the current secret](rotation.md#a-machine-is-down)"},
	{Code: "credentials-rolled-back", Meaning: "A recovery has undone a rotation, or a change to a user", Remedy: "Repeat the listed changes", Commands: true},
	{Code: "secret-retired", Meaning: "A node's configuration names a cluster secret from before the last rotation", Remedy: "[Update its `secret-file`](rotation.md#cluster-secret)"},
	{Code: "old-password", Meaning: "A node accepts an old client or admin password", Remedy: "[Retire it](rotation.md#client-and-admin-passwords) once it is unused"},
	{Code: "certificate-expires", Meaning: "The certificate that a node or server presents expires within 14 days", Remedy: "[Renew it](rotation.md#certificates). A server's new certificate is noticed within five minutes"},
	{Code: "backend-tls-files", Meaning: "A node cannot use its `backend-tls-*` files", Remedy: "Fix the files on that node before it restarts"},
	{Code: "no-backup", Meaning: "The cluster holds keys, but has no backup", Remedy: "Create and schedule a [backup](backup.md). For a cache, set `backup-max-age` to 0"},
	{Code: "backup-overdue", Meaning: "The last backup is older than `backup-max-age`", Remedy: "Check `codis backups`, or the backup timer or CronJob"},
	{Code: "backup-failing", Meaning: "The last scheduled backup has failed", Remedy: "Remove the cause that it names. The nodes keep trying"},
	{Code: "backup-shrunk", Commands: true, Meaning: "A backup has less than half of the data of the previous one, which is therefore [protected](backup.md#retention)", Remedy: "If that is a mistake, [restore the keys](rewind.md#from-a-backup-or-a-kept-copy). Then run `codis backups release`"},
	{Code: "backup-unpruned", Meaning: "Backups succeed, but old ones cannot be deleted", Remedy: "Allow deletion, or [let the bucket expire them](backup.md#retention)"},
	{Code: "backup-local", Meaning: "All backups are on the cluster's own machines", Remedy: "Send them to [object storage](backup.md#scheduled-backups)"},
}}}
