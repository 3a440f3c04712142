//go:build !linux

package journal

// watcher never signals, so new files are found by polling.
type watcher struct{ changed chan struct{} }

func newWatcher() *watcher  { return new(watcher) }
func (*watcher) add(string) {}
func (*watcher) close()     {}
