package outage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"codis/router/resp"
	"codis/testdata/lab"
)

// server is a redis-server and its files.
type server struct {
	*lab.Redis
	plan    serverPlan
	name    string // for example, "s2a" for the first server of group 2
	program string
	// synced holds the length of each append-only file at the checkpoint.
	synced map[string]int64
	// image is the directory with a copy of the server's files after the crash. It is empty if the server stayed up.
	image string
	// abandoned is set if its data never returned to the cluster after the outage.
	abandoned bool
}

func (s *server) crashed() bool { return s.image != "" }

// spec returns the server's options, which determine the files that it loads.
func (s *server) spec() lab.RedisSpec {
	return lab.RedisSpec{Name: s.name, Path: s.program, NoConf: s.plan.noConf, More: map[persistence][]string{
		rdb: {"--save", "3600 1"},
		aof: {"--appendonly", "yes"},
	}[s.plan.persistence]}
}

// replicateFrom returns when the server is in sync with master.
func (s *server) replicateFrom(ctx context.Context, master *server) error {
	if _, err := do(ctx, s.Addr, "REPLICAOF", "127.0.0.1", strconv.Itoa(master.Port)); err != nil {
		return err
	}
	return eventually(ctx, func() error { return s.replicates(ctx, master) })
}

// replicates checks that the link to master is up and that no AOF rewrite is pending.
func (s *server) replicates(ctx context.Context, master *server) error {
	reply, err := do(ctx, s.Addr, "INFO")
	if err != nil {
		return err
	}
	info := resp.ParseInfo(reply.Text())
	if info["master_port"] != strconv.Itoa(master.Port) || info["master_link_status"] != "up" {
		return fmt.Errorf("%s does not replicate from %s", s.name, master.name)
	}
	if info["aof_rewrite_in_progress"] != "0" || info["aof_rewrite_scheduled"] != "0" {
		return fmt.Errorf("%s is rewriting its append-only file", s.name)
	}
	return nil
}

// checkpoint marks the last state that reaches the disk before the power fails.
func (s *server) checkpoint(ctx context.Context) error {
	if s.plan.persistence == rdb {
		_, err := do(ctx, s.Addr, "SAVE")
		return err
	}
	if s.plan.tail == 0 {
		return nil // like appendfsync always
	}
	files, err := filepath.Glob(filepath.Join(s.Dir, "appendonlydir", "*.incr.aof"))
	s.synced = map[string]int64{}
	for _, file := range files {
		if info, err := os.Stat(file); err == nil { // a rewrite may have deleted it
			s.synced[file] = info.Size()
		}
	}
	return err
}

// tornBytes is the number of bytes kept after the checkpoint, so that the file ends in the middle of a command.
const tornBytes = 10

// crash kills the server, drops what it appended after the checkpoint, and copies its files.
func (s *server) crash() error {
	s.Kill()
	for file, size := range s.synced {
		info, err := os.Stat(file)
		if err == nil {
			err = os.Truncate(file, min(info.Size(), size+tornBytes))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	s.image = filepath.Join(filepath.Dir(s.Dir), s.name+"-after-crash")
	return os.CopyFS(s.image, os.DirFS(s.Dir))
}

// readImage loads the copied files into a scratch server that the cluster does not know.
func (s *server) readImage(ctx context.Context, l *lab.Lab, data *dataSet) (writes, error) {
	spec := s.spec()
	spec.Name, spec.From, spec.NoConf = s.name+" scratch", s.image, true
	scratch, err := l.StartRedis(ctx, spec)
	if err != nil {
		return nil, err
	}
	defer scratch.Kill()
	return data.read(ctx, scratch.Addr)
}
