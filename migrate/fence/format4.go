package fence

import (
	"strconv"
	"strings"
)

// parseFormat4 parses the reserved keys that only format 4 migrations wrote.
func parseFormat4(kind, rest string) (r Reserved, ok bool) {
	switch kind {
	case "moved":
		r.Kind = KindMoved
		name, epoch, _ := strings.Cut(rest, ":")
		slot, err := strconv.ParseUint(name, 10, 16)
		if err != nil {
			return Reserved{}, false
		}
		r.Slot = int(slot)
		r.Epoch, err = strconv.ParseUint(epoch, 10, 64)
		return r, err == nil
	case "copy":
		name, of, _ := strings.Cut(rest, ":")
		slot, err := strconv.ParseUint(name, 10, 16)
		epoch, attempt, _ := strings.Cut(of, ":")
		if _, bad := strconv.ParseUint(attempt, 16, 64); err != nil || bad != nil {
			return Reserved{}, false
		}
		r = Reserved{Kind: KindCopy, Slot: int(slot)}
		r.Epoch, err = strconv.ParseUint(epoch, 10, 64)
		return r, err == nil
	}
	if r.Kind = map[string]Kind{"wait": KindWait, "copies": KindCopies, "wanted": KindWanted}[kind]; r.Kind == 0 {
		return Reserved{}, false
	}
	r.Slot = -1
	var err error
	r.Epoch, err = strconv.ParseUint(rest, 10, 64)
	return r, err == nil
}

// AppendMovedKey appends the name of a slot's KindMoved key to dst.
func AppendMovedKey(dst []byte, slot int, epoch uint64) []byte {
	dst = strconv.AppendInt(append(dst, Prefix+"moved:"...), int64(slot), 10)
	return strconv.AppendUint(append(dst, ':'), epoch, 10)
}

// AppendWaitKey appends the name of a batch's KindWait key to dst.
func AppendWaitKey(dst []byte, epoch uint64) []byte {
	return strconv.AppendUint(append(dst, Prefix+"wait:"...), epoch, 10)
}
