package outage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"

	"codis/router/resp"
	"codis/testdata/lab"
)

// keptCopy is a row of CODIS.KEPT: the data of a server before the cluster overwrote it.
type keptCopy struct {
	Format string `json:"format"`
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// keptCopies reads the copies that the cluster reports, as an operator would to recover keys.
type keptCopies struct {
	cluster *cluster
	// programs are the executables that may have written the files.
	programs []string

	mu     sync.Mutex
	loaded map[string]map[*dataSet]writes // by path
}

// read returns the writes of l that are in any copy that the cluster lists now.
func (k *keptCopies) read(ctx context.Context, l *dataSet) (writes, error) {
	list, err := k.list(ctx)
	if err != nil {
		return nil, err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.loaded == nil {
		k.loaded = map[string]map[*dataSet]writes{}
	}
	all := writes{}
	for _, kept := range list {
		if k.loaded[kept.Path] == nil {
			if k.loaded[kept.Path], err = k.load(ctx, kept); err != nil {
				return nil, fmt.Errorf("load the kept copy %s: %w", kept.Path, err)
			}
			k.cluster.log.Printf("kept copy %s: %s", kept.Path, kept.Reason)
		}
		maps.Copy(all, k.loaded[kept.Path][l])
	}
	return all, nil
}

// list returns no copies for a release without CODIS.KEPT.
func (k *keptCopies) list(ctx context.Context) (list []keptCopy, err error) {
	err = k.cluster.query(ctx, &list, "CODIS.KEPT")
	if _, refused := errors.AsType[*resp.ServerError](err); refused && strings.Contains(err.Error(), "unknown") {
		return nil, nil
	}
	return list, err
}

// load reads every ledger from a scratch server that has loaded a duplicate of the files.
func (k *keptCopies) load(ctx context.Context, kept keptCopy) (found map[*dataSet]writes, err error) {
	spec := lab.RedisSpec{Name: "kept copy scratch", From: kept.Path, NoConf: true}
	if kept.Format == "aof" {
		spec.More = []string{"--appendonly", "yes"}
	}
	var scratch *lab.Redis
	for _, spec.Path = range k.programs {
		if scratch, err = k.cluster.lab.StartRedis(ctx, spec); err == nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	defer scratch.Kill()
	found = map[*dataSet]writes{}
	for _, l := range k.cluster.ledgers {
		if found[l], err = l.read(ctx, scratch.Addr); err != nil {
			return nil, err
		}
	}
	return found, nil
}
