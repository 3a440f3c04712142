package admin

import (
	"context"
	"errors"
	"fmt"

	"codis/migrate/redis"
	"codis/migrate/writefence"
)

// promoteHeirs fences all old masters, and only then promotes their replacements. After an error,
// every old master that was not replaced accepts writes again.
func (o *Ops) promoteHeirs(ctx context.Context, done *Notes, heirs []heir) error {
	note := func(text string) { done.notef("%s", text) }
	err := o.eachHeir(heirs, func(h *heir) (string, error) { return o.fenceOldMaster(ctx, h) }, note)
	if err == nil {
		err = o.eachHeir(heirs, func(h *heir) (string, error) {
			err := o.cfg.Redis.Succeed(ctx, h.Succession)
			if h.promoted = err == nil; err != nil { // perhaps only the reply was lost
				now, _ := o.cfg.Redis.Sample(context.WithoutCancel(ctx), h.Heir)
				h.promoted = now.Role == redis.RoleMaster
			}
			return "", err
		}, note)
	}
	if err == nil {
		return nil
	}
	for _, h := range heirs {
		if h.fence == nil || h.promoted {
			continue
		}
		if stuck := h.fence.Lift(ctx); stuck != nil {
			err = fmt.Errorf("%w; %v", err, stuck)
		}
	}
	return succeeded(err, heirs)
}

// fenceOldMaster blocks writes on an old master, and returns a note for the operator.
func (o *Ops) fenceOldMaster(ctx context.Context, h *heir) (note string, err error) {
	fence, err := o.cfg.Redis.PrepareFence(ctx, h.Old)
	if errors.Is(err, writefence.ErrUnsupported) {
		// It has no clients, so nothing is lost unless one reconnects.
		return fmt.Sprintf("warning: %s, which still accepts writes because it does not allow CONFIG; keep clients away from it", h), nil
	} else if err != nil {
		return "", err
	}
	h.fence = fence
	o.log.Info("blocking writes on an old master", "server", h.Old.Addr, "undo", fence.UndoCommand())
	return fmt.Sprintf("%s, which now rejects writes; to undo: %s", h, fence.UndoCommand()), fence.Raise(ctx)
}
