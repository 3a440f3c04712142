package trial

// losses counts the acknowledged writes that failovers discarded, across registers, objects, expiring keys and the ledger.
type losses struct {
	all int
	// exempt counts the lost writes that durability-replicas does not cover.
	exempt int
	// byEpoch counts the losses that can be attributed to a single promotion, by that promotion's epoch. ledger does the same for
	// ledger keys only.
	byEpoch, ledger map[uint64]int
}

func newLosses() losses { return losses{byEpoch: map[uint64]int{}, ledger: map[uint64]int{}} }

// maxKeysPerCommand is the maximum number of registers that one command writes. The histories count one write per register, whereas
// the cluster counts one per command.
const maxKeysPerCommand = 5

// minWriteBytes is a lower bound on the replication stream bytes per written key: "$3", the key and the line endings. A multi-key
// DEL counts as several writes.
const minWriteBytes = 12

// lose records that n writes to a key or object were lost in one of the given promotions. With durability enabled, it also logs
// them.
func (t *trial) lose(of string, n int, promotions []promotion) {
	t.losses.all += n
	if t.opt.Durability > 0 && n > 0 {
		t.rec.event("%d acknowledged writes to %s are lost by one of %v", n, of, promotions)
	}
	if len(promotions) == 1 {
		t.losses.byEpoch[promotions[0].epoch] += n
	}
}

// checkLosses compares the observed losses with those that the cluster reports.
func (t *trial) checkLosses() {
	if promised := t.losses.all - t.losses.exempt; t.opt.Durability > 0 && promised > 0 {
		t.rec.found(Lost, nil, "%d writes that %d replicas had acknowledged are lost", promised, t.opt.Durability)
	}
	for _, promotion := range t.promotions {
		t.rec.event("%v; %d acknowledged writes were lost", promotion, t.losses.byEpoch[promotion.epoch])
		if n := int64(t.losses.byEpoch[promotion.epoch]); promotion.counted && n > maxKeysPerCommand*(promotion.writes+promotion.deletions) {
			t.rec.found(Lost, nil, "%d acknowledged writes are lost, which is more than the history counts: %v", n, promotion)
		}
		if n, ledger := int64(t.losses.byEpoch[promotion.epoch]), int64(t.losses.ledger[promotion.epoch]); promotion.bound >= 0 && (n > maxKeysPerCommand*promotion.bound || ledger > promotion.bound) {
			t.rec.found(Lost, nil, "%d acknowledged writes are lost, %d of them of the ledger, which exceeds the nodes' bound: %v", n, ledger, promotion)
		} else if promotion.bound > 0 && n > 0 {
			t.rec.count("losses bounded")
		}
		if n := t.losses.byEpoch[promotion.epoch]; promotion.measured && promotion.lost >= 0 && int64(n)*minWriteBytes > promotion.lost {
			t.rec.found(Lost, nil, "%d acknowledged writes are lost, which exceeds the loss in CODIS.HISTORY: %v", n, promotion)
		}
	}
}

// reported returns the total bytes lost according to the history, and the number of failovers whose loss is unknown.
func (t *trial) reported() (bytes int64, unknown int) {
	for _, promotion := range t.promotions {
		switch {
		case !promotion.lossy():
		case promotion.measured && promotion.lost >= 0:
			bytes += promotion.lost
		default:
			unknown++
		}
	}
	return bytes, unknown
}

// lostParts returns the writes that each promotion discarded, by epoch, as observed by the taps. It also checks the cluster's own
// counts against them.
func (t *trial) lostParts() map[uint64]lostPart {
	parts := map[uint64]lostPart{}
	for _, promotion := range t.promotions {
		if promotion.end == 0 || promotion.abandoned || promotion.history == "" || !promotion.measured {
			continue
		}
		part := t.taps[promotion.from].lost(promotion.history, promotion.fork, promotion.lost)
		parts[promotion.epoch] = part
		switch {
		case promotion.lost > 0 && promotion.survived && !promotion.counted:
			t.rec.found(Wrong, nil, "the old master survived, but the history does not count its lost writes: %v", promotion)
		case !promotion.counted || !part.whole:
		case part.writes != promotion.writes || part.deletions != promotion.deletions:
			t.rec.found(Wrong, nil, "%d writes and %d deletions were lost, which differs from the history's count: %v", part.writes, part.deletions, promotion)
		default:
			t.rec.count("losses counted")
			t.rec.event("promotion %d: the count is right: %d writes, %d deletions; %d of the ledger", promotion.epoch, part.writes, part.deletions, len(part.keys))
		}
	}
	return parts
}
