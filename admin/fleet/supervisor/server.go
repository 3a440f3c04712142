package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"codis/migrate/position"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	// The delay between starts doubles from minBackoff to maxBackoff, and resets once the server has run for stableAfter.
	minBackoff  = 500 * time.Millisecond
	maxBackoff  = 30 * time.Second
	stableAfter = time.Minute
	// reachableWithin is how long a started server may be unreachable before that is reported. Loading does not count.
	reachableWithin = 30 * time.Second
)

var errStopped = errors.New("stopped by codis server stop; run codis server start on that machine, or restart its node")

// server is the working state of one server's goroutine.
type server struct {
	Status
	cfg Config
	id  string
	dir directory
	log *slog.Logger

	// running reports whether the process was running at the previous check. The stopping field is set during a requested restart.
	running, stopping bool
	// addr is the address that the running process was started with; empty until it is read.
	addr string
	// exit receives the process's exit status. It is nil for a process that this node adopted rather than started.
	exit    <-chan string
	started time.Time
	backoff time.Duration
	// failedLoads counts the consecutive processes that exited before they had loaded their data.
	failedLoads int
	// applied has the settings that the process is known to have.
	applied map[string]string
	signs   symptoms
	// tlsStamp identifies the TLS files that the process has loaded. It is empty for an adopted process.
	tlsStamp string
	// passwords is the passwordStamp of the topology whose passwords the process has. It is empty for an adopted process.
	passwords string
}

// check takes the next step toward the server's desired state, and reports whether another is due soon.
func (v *server) check(ctx context.Context) (busy bool) {
	s, current := v.cfg.State()
	m, listed := s.Fleet.Server(v.id)
	pid, running := v.cfg.launcher().Process(string(v.dir))
	v.signs.readLog(v.dir, v.dir.rotateLog())
	if v.running && !running {
		v.exited(m)
	}
	defer func() { v.Symptoms = v.signs.reported() }()
	v.PID, v.running, v.Release = pid, running, Release(v.dir.read(releaseFile))
	v.Lost = !running && m.Phase != topology.ServerNew && v.dir.lacksData() && !v.startsWithoutData(s, current, m)
	if pid > 0 && v.addr == "" {
		v.addr = v.dir.address()
	}
	if listed && m.Active() {
		v.renewCertificate(ctx, s, m)
		v.checkFiles(ctx, s, m)
	}
	if listed && current && running && m.Node == v.cfg.Node {
		v.endScript(ctx, s, m)
	}
	if listed && current && m.Node == v.cfg.Node && m.Phase != topology.ServerRetired && v.rotatePassword(ctx, s, m) {
		defer func() { busy = true }()
	}
	switch {
	case !listed || m.Node != v.cfg.Node || m.Phase == topology.ServerDetached:
	case m.Phase == topology.ServerRetired:
		if current && !v.Removed {
			v.fail(v.remove(m))
			return running
		}
	case v.Lost:
		v.fail(fmt.Errorf("its data in %s is missing, so it is not started", v.dir))
	case !running && stopped(filepath.Dir(string(v.dir))):
		v.Error, v.backoff = errStopped.Error(), 0
	case v.cfg.awaitsMove(s, m):
		// Do not start the server yet: its recorded address may belong to another machine by now.
	case !running && v.Error != "" && s.Fleet.Task.Restoring():
		// A restart would clear the error before the leader has seen it, and the server has lost its part of the restore.
	case !running:
		// Start a new server only from a current topology. A wiped node replays old ones, which may list a server with data as new.
		if (current || m.Phase == topology.ServerMember) && time.Since(v.started) >= v.backoff {
			v.fail(v.start(ctx, s, m))
		}
		return v.running
	case current && v.addr != "" && v.addr != m.Addr:
		v.fail(v.readdress(ctx, s, m))
		return v.stopping
	case current && s.Fleet.Task.Restarting == v.id && v.RunID != "" && s.Fleet.Task.RunID == v.RunID:
		v.fail(v.restart(ctx, s, m))
		return v.stopping
	case v.RunID == "" || v.Revision != s.Fleet.Revision:
		if err := v.configure(ctx, s, m); err != nil && v.RunID == "" && v.Error == "" && v.exit != nil && time.Since(v.started) > reachableWithin {
			v.fail(fmt.Errorf("%w; %s", err, v.dir.logTail()))
		}
		return v.RunID == ""
	}
	return false
}

func (v *server) fail(err error) {
	if err != nil && !errors.Is(err, errNotNow) && !errors.Is(err, context.Canceled) && err.Error() != v.Error {
		v.Error = err.Error()
		v.log.Error("managed server failed", "error", err)
	}
}

func (v *server) exited(m topology.ManagedServer) {
	if v.stopping || time.Since(v.started) > stableAfter {
		v.backoff = 0
	}
	if !v.stopping && m.Active() && !stopped(filepath.Dir(string(v.dir))) {
		status := ""
		select {
		case status = <-v.exit:
		default:
		}
		if v.RunID != "" { // a server that cannot start has the error below
			v.signs.noteCrash(status)
		}
		if status != "" {
			status = " (" + status + ")"
		}
		v.fail(fmt.Errorf("it exited%s: %s", status, v.dir.logTail()))
	}
	if v.stopping { // an operator may have fixed the cause
		v.signs.crashes = nil
	}
	if v.failedLoads++; v.RunID != "" {
		v.failedLoads = 0
	}
	v.RunID, v.Revision, v.Rejected, v.stopping, v.applied, v.addr = "", 0, "", false, nil, ""
}

// prepare returns the executable and config file with which to start the server, or an error if the start would fail.
func (v *server) prepare(ctx context.Context, s *topology.State, m topology.ManagedServer) (Binary, string, error) {
	binary, err := v.cfg.launcher().Find(ctx, v.cfg.Executable)
	if err != nil {
		return binary, "", err
	}
	if !binary.Release.Reads(v.Release) {
		return binary, "", fmt.Errorf("%s is %s, which cannot read the data of %s; install that version or a newer one", binary.Path, binary.Release, v.Release)
	}
	conf, err := v.cfg.redisConf(s, m, v.dir)
	if binary.Release.HasTimestamps() {
		conf += timestampSetting + " yes\n"
	}
	return binary, conf, err
}

// timestampSetting makes a server record the time in its AOF once per second.
const timestampSetting = "aof-timestamp-enabled"

// inspects reports whether the node reads a server's files before it starts the server. Older leaders would not recognize one that
// has started without its damaged files.
func (v *server) inspects(s *topology.State) bool {
	return v.cfg.Inspect != nil && s.Format >= topology.JournalFormat
}

// startsWithoutData reports whether a server whose files are missing is started as a damaged copy, rather than replaced. Starting it
// restores the files from the journal if possible. If it is a master, its group also stops waiting for it to return with newer data.
func (v *server) startsWithoutData(s *topology.State, current bool, m topology.ManagedServer) bool {
	g := s.Groups[m.Group]
	isAwaited := current && g.Master == m.Addr && len(g.Local().Servers) > 1
	isRestorable := v.cfg.Journaled != nil && v.cfg.Journaled(v.id)
	mayHaveMoved := stopped(filepath.Dir(string(v.dir))) // an operator may be taking the directory to another node
	return v.inspects(s) && (v.dir.read(confFile) != "" || !mayHaveMoved && (isRestorable || isAwaited))
}

// inspect checks the server's files, and adds the description of their end to its config file.
func (v *server) inspect(s *topology.State, m topology.ManagedServer, release Release, conf string) (string, error) {
	if !v.inspects(s) || m.Phase == topology.ServerNew {
		return conf, nil
	}
	tail, err := v.cfg.Inspect(m, v.failedLoads == 1)
	if err != nil {
		return "", fmt.Errorf("check its files: %w", err)
	}
	if v.cfg.Amend != nil {
		if err := v.cfg.Amend(m, release); err != nil && tail.Damage == "" { // a full disk must not keep the server down
			tail.Damage = fmt.Sprintf("it may lose hash fields with a TTL, because its AOF cannot be amended: %.80v", err)
		}
	}
	// Inspect has already trimmed any incomplete last command, so if the server still finds one, the file is damaged.
	if release.HasTimestamps() && v.dir.read(manifestFile) != "" {
		conf += "aof-load-truncated no\n"
	}
	// Repaired files look intact, so remember the damage until the server has been written to.
	if last := position.ParseTail(v.dir.settings()[position.TailSetting]); last != nil && last.Damage != "" && last.Progress() == tail.Progress() && last.Partial == tail.Partial {
		tail.Damage, tail.Reached = last.Damage, last.Reached
	}
	return conf + position.TailSetting + " " + tail.String() + "\n", nil
}

func (v *server) start(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	v.started, v.backoff = time.Now(), period.Backoff{Min: minBackoff, Max: maxBackoff}.After(v.backoff)
	v.tlsStamp, v.signs.oomKills = v.cfg.tlsStamp(), oomKills()
	binary, conf, err := v.prepare(ctx, s, m)
	if err != nil {
		return err
	}
	if v.exit, err = v.dir.start(v.cfg.launcher(), binary.Path, func() (string, error) {
		if err := v.cfg.copyCertificates(s, v.dir); err != nil {
			return "", err
		}
		return v.inspect(s, m, binary.Release, conf)
	}); err != nil {
		return err
	}
	v.running, v.applied, v.passwords = true, committedConfig(s), passwordStamp(s)
	v.log.Info("started a managed server", "version", binary.Release, "dir", v.dir)
	return nil
}

// restart stops a replica for a rolling restart. The request may be old, so its conditions are checked again.
func (v *server) restart(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	if !v.stopping {
		if _, _, err := v.prepare(ctx, s, m); err != nil {
			return err
		}
	}
	if err := v.cfg.MayStop(ctx, s, m); err != nil {
		v.log.Debug("the restart is postponed", "reason", err)
		return nil
	}
	v.stopping = true
	_, err := v.cfg.launcher().Terminate(string(v.dir))
	return err
}

// readdress stops a process that still listens on or announces its former address, so that it starts with the new one.
func (v *server) readdress(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	if !v.stopping {
		if _, _, err := v.prepare(ctx, s, m); err != nil {
			return err
		}
		v.log.Info("restarting a managed server at its new address", "former-server", v.addr)
	}
	v.stopping = true
	_, err := v.cfg.launcher().Terminate(string(v.dir))
	return err
}

func (v *server) remove(m topology.ManagedServer) error {
	if exited, err := v.cfg.launcher().Terminate(string(v.dir)); !exited {
		return err
	}
	if v.cfg.Preserve != nil {
		v.cfg.Preserve(m)
	}
	if m.Keep {
		_ = v.dir.write(formerFile, fmt.Sprint(m.Group, " ", m.Addr)) // only for display, and the directory may be missing
	} else if err := os.RemoveAll(string(v.dir)); err != nil {
		return err
	}
	v.Removed, v.Error = true, ""
	v.log.Info("removed a managed server", "dir", v.dir, "data-kept", m.Keep)
	return nil
}

// configure identifies the process once it has loaded its data, and applies the settings that have changed.
func (v *server) configure(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	if v.PID == 0 {
		return errors.New("it has not written its pid file") // until it has, the port may belong to another program
	}
	c, err := redis.Dial(ctx, Target(s, m))
	if err != nil {
		return err
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO")
	if err != nil {
		return err
	}
	info := resp.ParseInfo(reply.Text())
	if !Serves(info, m) {
		return fmt.Errorf("another server responds at %s", m.Addr)
	}
	if info.Int("loading") != 0 {
		return nil
	}
	release := Release("redis " + info["redis_version"])
	if version := info["valkey_version"]; version != "" {
		release = Release("valkey " + version)
	}
	if release != v.Release {
		if err := v.dir.write(releaseFile, string(release)); err != nil {
			return err
		}
	}
	if m.Phase == topology.ServerNew && v.cfg.Preserve != nil {
		v.cfg.Preserve(m) // the journal does not watch the new directory yet, and an early rewrite would delete the first files
	}
	config, rejected := s.Fleet.ConfigOf(v.id), ""
	if release.HasTimestamps() { // an earlier version may have started the process
		config[timestampSetting] = "yes"
	}
	for name, value := range config {
		if v.applied[name] == value {
			continue
		}
		_, err := c.Do(ctx, "CONFIG", "SET", name, value)
		if refusal := (*resp.ServerError)(nil); errors.As(err, &refusal) && refusal.Code == "ERR" {
			config[name], rejected = v.applied[name], fmt.Sprintf("it rejects %s %s: %v", name, value, err)
		} else if err != nil {
			v.applied = nil
			return err
		}
	}
	v.applied, v.Status = config, Status{PID: v.PID, RunID: info["run_id"], Release: release, Revision: s.Fleet.Revision, Rejected: rejected}
	return nil
}

// Target returns the connection parameters of a managed server, even if it is not in a group.
func Target(s *topology.State, m topology.ManagedServer) redis.Target {
	return redis.NewTarget(s, m.Addr, &topology.Credentials{Password: s.Fleet.Password})
}

// Serves reports whether an INFO reply comes from a managed server, rather than from another process at its address.
func Serves(info resp.Info, m topology.ManagedServer) bool {
	return m.RunsWith(info["config_file"])
}
