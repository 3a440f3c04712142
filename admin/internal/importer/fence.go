package importer

import (
	"context"
	"errors"
	"fmt"

	"codis/admin/internal/operation"
	"codis/migrate/redis"
	"codis/migrate/writefence"
)

// promote fences all old masters, and only then promotes the candidates. After an error,
// every old master that was not replaced accepts writes again.
func (im *Importer) promote(ctx context.Context, done *operation.Notes, handovers []handover) error {
	note := func(text string) { done.Addf("%s", text) }
	err := im.eachHandover(handovers, func(h *handover) (string, error) { return im.fenceOldMaster(ctx, h) }, note)
	if err == nil {
		err = im.eachHandover(handovers, func(h *handover) (string, error) {
			err := im.Redis.Succeed(ctx, h.Succession)
			if h.promoted = err == nil; err != nil { // the promotion may have succeeded, with only its reply lost
				now, _ := im.Redis.Sample(context.WithoutCancel(ctx), h.Heir)
				h.promoted = now.Role == redis.RoleMaster
			}
			return "", err
		}, note)
	}
	if err == nil {
		return nil
	}
	for _, h := range handovers {
		if h.fence == nil || h.promoted {
			continue
		}
		if stuck := h.fence.Lift(ctx); stuck != nil {
			err = fmt.Errorf("%w; %v", err, stuck)
		}
	}
	return withPromoted(err, handovers)
}

// fenceOldMaster blocks writes on an old master, and returns a note for the operator.
func (im *Importer) fenceOldMaster(ctx context.Context, h *handover) (note string, err error) {
	fence, err := im.Redis.PrepareFence(ctx, h.Old)
	if errors.Is(err, writefence.ErrUnsupported) {
		// The old master has no clients, so no write is lost unless one reconnects.
		return fmt.Sprintf("warning: %s, which still accepts writes because it does not allow CONFIG; keep clients away from it", h), nil
	} else if err != nil {
		return "", err
	}
	h.fence = fence
	im.Log.Info("blocking writes on an old master", "server", h.Old.Addr, "undo", fence.UndoCommand())
	return fmt.Sprintf("%s, which now rejects writes; to undo: %s", h, fence.UndoCommand()), fence.Raise(ctx)
}
