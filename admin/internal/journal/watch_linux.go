package journal

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// watcher signals when a file is renamed in a directory, as Redis does to replace a manifest. Polling alone would miss the files
// between two quick rewrites. It uses inotify directly, because fsnotify also subscribes to every write.
type watcher struct {
	changed chan struct{}
	fd      int
	events  *os.File // nil if inotify is unavailable
	reading sync.WaitGroup
}

func newWatcher() *watcher {
	w := &watcher{changed: make(chan struct{}, 1)}
	var err error
	if w.fd, err = unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK); err != nil {
		return w
	}
	w.events = os.NewFile(uintptr(w.fd), "inotify")
	w.reading.Go(func() {
		for buf := make([]byte, 4096); ; {
			if _, err := w.events.Read(buf); err != nil {
				return
			}
			if len(w.changed) == 0 {
				w.changed <- struct{}{}
			}
		}
	})
	return w
}

// add watches a directory, if it exists and is not watched yet.
func (w *watcher) add(dir string) {
	if w.events != nil {
		_, _ = unix.InotifyAddWatch(w.fd, dir, unix.IN_MOVED_TO)
	}
}

func (w *watcher) close() {
	if w.events != nil {
		w.events.Close()
		w.reading.Wait()
	}
}
