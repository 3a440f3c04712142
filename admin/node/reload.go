package node

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin/config"
	"codis/admin/internal/operation"
	"codis/admin/internal/reload"
)

// Source tells a running node when and how to read its configuration again.
type Source struct {
	// Load reads the configuration.
	Load func() (config.Config, error)
	// Signals triggers a reload with each value, as does each request on the reload socket.
	Signals <-chan os.Signal

	// changes delivers the configurations that Run's caller has loaded.
	changes <-chan config.Config
}

// reload loads and applies a configuration, and records the result for the warnings and metrics. Only Serve's goroutine calls it.
func (n *Node) reload(load func() (config.Config, error)) error {
	cfg, err := load()
	if err == nil {
		err = n.apply(cfg)
	}
	if err != nil {
		n.badReload.Store(&err)
		n.log.Error("reload failed; keeping the current configuration", "error", err)
	} else {
		n.badReload.Store(nil)
		n.log.Info("reloaded the passwords; other changes need a restart")
	}
	n.store.RenewNow() // the renewal carries the result to the leader
	return err
}

// apply adopts the reloadable part of cfg. Steps that can fail come first, so that a failed reload changes nothing.
func (n *Node) apply(cfg config.Config) error {
	if err := n.certificate.Reload(); err != nil {
		return err
	}
	n.SetPasswords(cfg)
	return nil
}

// reloadError returns the cause of the last reload's failure, or "" if it succeeded.
func (n *Node) reloadError() string {
	if err := n.badReload.Load(); err != nil {
		return operation.OneLine((*err).Error())
	}
	return ""
}

// reloadErrors returns the reload errors by node ID, for this node and the nodes that report to it.
func (n *Node) registerReloadMetric(context.Context, *config.Ports) error {
	return n.metrics.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "codis_config_last_reload_successful", Help: "0 if the last configuration reload failed, otherwise 1.",
	}, func() float64 {
		if n.badReload.Load() != nil {
			return 0
		}
		return 1
	}))
}

// listenForReloads opens the reload socket, if path is set. The caller must answer each request that it receives, and call stop.
func listenForReloads(ctx context.Context, path string) (requests <-chan chan<- error, stop func(), err error) {
	if path == "" {
		return nil, func() {}, nil
	}
	ln, err := reload.Listen(ctx, path)
	if err != nil {
		return nil, nil, fmt.Errorf("--reload-socket: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	queue, done := make(chan chan<- error), make(chan struct{})
	go func() {
		defer close(done)
		reload.Serve(ln, func() error {
			result := make(chan error, 1)
			select {
			case queue <- result:
				return <-result
			case <-ctx.Done():
				return errors.New("the node is stopping")
			}
		})
	}()
	return queue, func() {
		cancel()
		ln.Close()
		<-done
	}, nil
}
