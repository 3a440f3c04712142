package router

import (
	"codis/migrate/fence"
	"codis/router/affinity"
)

// locator finds the slots of a loop's requests.
type locator struct {
	l *loop
}

// locate returns a request's slot, which is noSlot without keys and everySlot for keys in several slots.
func (lc *locator) locate(r *affinity.Request) (int, error) {
	for _, at := range r.Keys {
		if fence.IsReserved(r.Args[at]) {
			return 0, errReserved
		}
	}
	return r.Slot(lc.l.table.Placement), nil
}

// admit is locate for a request that must run on one server.
func (lc *locator) admit(r *affinity.Request) (int, error) {
	slot, err := lc.locate(r)
	if slot == everySlot {
		if err = r.Cmd.Check(r.Args, func(key []byte) int { return lc.l.table.Placement.Slot(r.DB, key) }); err == nil {
			err = errCrossSlot
		}
	}
	return slot, err
}
