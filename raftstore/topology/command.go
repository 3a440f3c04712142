package topology

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// CommandFormat is the version of the encoding of commands in the Raft log.
const CommandFormat = 1

// MaxCommandSize bounds an encoded command, in bytes.
const MaxCommandSize = 1 << 20

// maxBulkSize bounds the commands that restore all users or rules at once. It is enough for every limit on those to be reached.
const maxBulkSize = 512 << 20

// sizeLimit returns the maximum encoded size of a type of command.
func sizeLimit(typeName string) int {
	if typeName == (RestoreDone{}).typeName() || typeName == (RulesImport{}).typeName() {
		return maxBulkSize
	}
	return MaxCommandSize
}

// bulkFormat returns the format that a body needs for its size. Before JournalFormat, MaxCommandSize applied to all commands.
func bulkFormat(b Body) Format {
	const envelope = 4 << 10
	if text, _ := json.Marshal(b); len(text) > MaxCommandSize-envelope {
		return JournalFormat
	}
	return oldestFormat
}

// ErrUnknownCommand is returned for a log entry with an unknown format, type or field. The node must stop, because skipping the
// entry would make its state diverge from its peers'.
var ErrUnknownCommand = errors.New("unknown command")

// ErrNotText is returned for a command that contains invalid UTF-8, which would not survive JSON encoding.
var ErrNotText = errors.New("text is not valid UTF-8")

// Command is a Raft log entry: a state change and its metadata.
type Command struct {
	// RequestID identifies the request across retries.
	RequestID string
	// Who identifies the requester in the history: a client's address and user, or a node.
	Who string
	// At is the proposer's time in Unix milliseconds.
	At int64
	// ExpectEpoch and ExpectGroupEpoch, if nonzero, are the required epochs of the state and of the group that Body names. On a
	// mismatch, the command is refused as STALE.
	ExpectEpoch      uint64
	ExpectGroupEpoch uint64
	Body             Body
}

// Body is a state change, such as GroupAdd or SlotsAssign.
type Body interface {
	// typeName returns the name that identifies the type in the log.
	typeName() string
	// apply modifies s, a private copy that the caller discards on error.
	apply(s *State, c Command, index uint64) *Error
	// describe returns the history entry, or "" for none, given the state after the command. The text must not contain secrets.
	describe(s *State) string
}

// wireCommand is the JSON encoding of Command.
type wireCommand struct {
	Format           int             `json:"format"`
	Type             string          `json:"type"`
	RequestID        string          `json:"request_id"`
	Who              string          `json:"who,omitempty"`
	At               int64           `json:"at,omitempty"`
	ExpectEpoch      uint64          `json:"expect_epoch,omitempty"`
	ExpectGroupEpoch uint64          `json:"expect_group_epoch,omitempty"`
	Body             json.RawMessage `json:"body"`
}

// Encode returns the bytes for the Raft log.
func (c Command) Encode() ([]byte, error) {
	if c.Body == nil {
		return nil, fmt.Errorf("encode command: %w: no body", ErrUnknownCommand)
	}
	body, err := json.Marshal(c.Body)
	if err != nil {
		return nil, fmt.Errorf("encode command %s: %w", c.Body.typeName(), err)
	}
	data, err := json.Marshal(wireCommand{
		Format: CommandFormat, Type: c.Body.typeName(), RequestID: c.RequestID, Who: c.Who, At: c.At,
		ExpectEpoch: c.ExpectEpoch, ExpectGroupEpoch: c.ExpectGroupEpoch, Body: body,
	})
	if err != nil {
		return nil, fmt.Errorf("encode command %s: %w", c.Body.typeName(), err)
	}
	// encoding/json emits this escape only for invalid UTF-8.
	if bytes.Contains(data, []byte(`\ufffd`)) {
		return nil, fmt.Errorf("encode command %s: %w", c.Body.typeName(), ErrNotText)
	}
	if limit := sizeLimit(c.Body.typeName()); len(data) > limit {
		return nil, fmt.Errorf("encode command %s: %d bytes, the limit is %d", c.Body.typeName(), len(data), limit)
	}
	return data, nil
}

// DecodeCommand is the inverse of Encode. All errors wrap ErrUnknownCommand.
func DecodeCommand(data []byte) (Command, error) {
	if len(data) > maxBulkSize {
		return Command{}, fmt.Errorf("%w: %d bytes", ErrUnknownCommand, len(data))
	}
	// Decode the format and type first, so that the error can name them if a newer version wrote the entry.
	var head struct {
		Format int    `json:"format"`
		Type   string `json:"type"`
	}
	if err := json.Unmarshal(data, &head); err != nil {
		return Command{}, fmt.Errorf("%w: %w", ErrUnknownCommand, err)
	}
	if len(data) > sizeLimit(head.Type) {
		return Command{}, fmt.Errorf("%w: %d bytes", ErrUnknownCommand, len(data))
	}
	decode := decoders[head.Type]
	if head.Format != CommandFormat || decode == nil {
		return Command{}, fmt.Errorf("%w: format %d, type %q", ErrUnknownCommand, head.Format, head.Type)
	}
	var wire wireCommand
	if err := decodeStrict(data, &wire); err != nil {
		return Command{}, fmt.Errorf("%w: type %q: %w", ErrUnknownCommand, head.Type, err)
	}
	body, err := decode(wire.Body)
	if err != nil {
		return Command{}, fmt.Errorf("%w: type %q: %w", ErrUnknownCommand, head.Type, err)
	}
	return Command{
		RequestID: wire.RequestID, Who: wire.Who, At: wire.At,
		ExpectEpoch: wire.ExpectEpoch, ExpectGroupEpoch: wire.ExpectGroupEpoch, Body: body,
	}, nil
}

// decoders maps each type name to the decoder of its Body.
var decoders = tableOf(
	bodyOf[ClusterInit](), bodyOf[NodeJoin](), bodyOf[NodeAnnounce](), bodyOf[NodeRemove](), bodyOf[NodeSetVoter](), bodyOf[FormatRaise](),
	bodyOf[GroupAdd](), bodyOf[GroupDel](), bodyOf[GroupAuth](),
	bodyOf[AffinitiesSet](), bodyOf[ProblemNote](),
	bodyOf[ServerAttach](), bodyOf[ServerDetach](), bodyOf[ServerUpdate](),
	bodyOf[SlotsAssign](), bodyOf[SettingSet](), bodyOf[SettingsSet](), bodyOf[UserSet](), bodyOf[TokenAdd](), bodyOf[TokenUse](),
	bodyOf[PromotionBegin](), bodyOf[PromotionDone](), bodyOf[PromotionAbandon](), bodyOf[ForkMeasured](), bodyOf[ForkBounded](), bodyOf[GroupNote](),
	bodyOf[LayoutSet](), bodyOf[ManagedAdd](), bodyOf[ManagedAdvance](), bodyOf[ManagedGroupDel](), bodyOf[ManagedMove](), bodyOf[NodeReset](),
	bodyOf[ReplicaDiverged](), bodyOf[GroupRollback](), bodyOf[GroupIdentity](),
	bodyOf[JournalPurge](), bodyOf[JournalHold](), bodyOf[RewindNote](), bodyOf[RewindRenew](), bodyOf[FlushNote](),
	bodyOf[BackupStart](), bodyOf[BackupFailed](), bodyOf[BackupDone](), bodyOf[BackupRelease](), bodyOf[RestoreDone](), bodyOf[RotationBegin](), bodyOf[RotationAdvance](),
	bodyOf[SiteNote](), bodyOf[SiteStandby](), bodyOf[SitePromote](), bodyOf[MasterAdopt](), bodyOf[Supersede](), bodyOf[FormerState](), bodyOf[SlotsConfirm](), bodyOf[SlotsRevert](), bodyOf[JobSkipStandby](),
	bodyOf[JobCreate](), bodyOf[JobSetState](), bodyOf[JobLimit](), bodyOf[JobForce](), bodyOf[JobReport](),
	bodyOf[SlotsHold](), bodyOf[SlotsMigrate](), bodyOf[SlotsReverse](), bodyOf[SlotsForced](), bodyOf[SlotsRelease](), bodyOf[SlotsDone](), bodyOf[SlotsCleaned](),
	bodyOf[SlotsCopy](), bodyOf[SlotsCut](), bodyOf[SlotsResume](), bodyOf[SlotsSwitch](),
	bodyOf[RuleAdd](), bodyOf[RuleDel](), bodyOf[RulesImport](),
)

type bodyDecoder func(data []byte) (Body, error)

type bodyRow struct {
	typeName string
	decode   bodyDecoder
}

func bodyOf[B Body]() bodyRow {
	var zero B
	return bodyRow{typeName: zero.typeName(), decode: func(data []byte) (Body, error) {
		var body B
		err := decodeStrict(data, &body)
		return body, err
	}}
}

func tableOf(rows ...bodyRow) map[string]bodyDecoder {
	table := make(map[string]bodyDecoder, len(rows))
	for _, row := range rows {
		table[row.typeName] = row.decode
	}
	return table
}

// decodeStrict unmarshals JSON, rejecting unknown fields and trailing data.
func decodeStrict(data []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("more than one value")
	}
	return nil
}
