package topology

import (
	"errors"
	"reflect"
	"strings"
	"testing"
)

// bodies returns one value of each Body type, with every field set.
func bodies() []Body {
	node := Node{ID: "n1", Incarnation: "i1", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2", HTTPAddr: "127.0.0.1:3", Zone: "z", Site: "s", Version: "1", Voter: true, JoinedAt: 5}
	node.Protection = Protection{Known: true, Password: true, AdminPassword: true, Certificates: true, Waived: true}
	server := Server{Addr: "127.0.0.1:7001", Zone: "z", Site: "s", Version: "7.0.15", RunID: "aa", ReplID: "bb", Databases: 32}
	auth := &Credentials{User: "u", Password: "p<&>\u2028\ufffd"}
	moves := []SlotMove{{Start: 1, End: 2, From: 7, To: 8}}
	return []Body{
		ClusterInit{ClusterID: "c1", Node: node, Format: StateFormat}, NodeJoin{Node: node}, NodeAnnounce{Node: node},
		Supersede{Server: "127.0.0.1:7001", Epoch: 2 * RecoveryGap}, FormerState{Cluster: "c0", Epoch: 9, Fingerprints: map[string]string{"user u": "f"}},
		SiteNote{Site: "west", Unreachable: true}, JournalPurge{}, JournalHold{At: 1}, RewindNote{Text: "t", ID: "r", Previewed: 1, Undo: 2}, RewindRenew{ID: "r", Done: true}, FlushNote{At: 1, DB: new(2), Repeats: 3},
		NodeRemove{ID: "n1"}, NodeSetVoter{ID: "n1", Voter: true, Reason: "r"}, FormatRaise{Format: StateFormat},
		AffinitiesSet{Affinities: []Affinity{{Kind: AffinityScript, Keys: []KeyPrefix{{DB: 1, Prefix: "q:"}}, Scripts: []string{"f"}, Reach: []string{"q"}, Separator: ":"}}},
		LayoutSet{Layout: Layout{Replicas: 1, Password: "p", Task: Task{Places: []Place{{Group: 1, Node: "n1"}}, ID: 1, Kind: TaskScale, State: JobRunning, Add: []int{1}}}, Note: "n"},
		ManagedAdd{Server: ManagedServer{ID: "a", Node: "n1", Addr: "127.0.0.1:7003", Group: 1, Phase: ServerNew}},
		ManagedAdvance{ID: "a", To: ServerRetired, Keep: true}, ManagedGroupDel{GroupDel{ID: 1}},
		ManagedMove{Servers: []ServerMove{{ID: "a", Node: "n1", Addr: "127.0.0.2:7003"}}}, NodeReset{ID: "n1"},
		ProblemNote{Problem: OpenProblem{Name: "p", Since: 1}, Ended: true, Text: "t"},
		ReplicaDiverged{Group: 1, Addr: "127.0.0.1:2"}, GroupRollback{Group: 1, Evidence: "e"},
		GroupIdentity{Group: 1, Identity: Identity{Former: "c0/2", Pending: []string{"127.0.0.1:2"}}},
		GroupAdd{ID: 1, Servers: []Server{server}, Auth: auth}, GroupDel{ID: 1}, GroupAuth{Group: 1, Auth: auth},
		ServerAttach{Group: 1, Server: server}, ServerDetach{Group: 1, Addr: "127.0.0.1:7001", Force: true}, ServerUpdate{Group: 1, Server: server},
		SlotsAssign{Ranges: []SlotRange{{Start: 1, End: 2, Group: 1}}}, SettingSet{Name: "timeout", Value: "5s"}, SettingsSet{Settings: []SettingSet{{Name: "timeout", Value: "5s"}}},
		BackupStart{Node: "n1"}, BackupFailed{Attempt: 1, Error: "e"}, BackupDone{Location: "h:/b", Bytes: 1, Node: "n1", Attempt: 2, Deleted: []string{"h:/a"}, Keys: 1, Unpruned: "e", Protect: "h:/c"},
		BackupRelease{},
		SiteStandby{Site: "west"}, SitePromote{Site: "west", Force: true}, MasterAdopt{Group: 1}, SlotsConfirm{Job: 3, Epoch: 4}, SlotsRevert{Job: 3, Epoch: 4}, JobSkipStandby{ID: 3},
		RotationBegin{Kind: SecretServers, New: "new", Force: true}, RotationAdvance{Kind: SecretServers, Epoch: 3, Skipped: "node n2"},
		RestoreDone{Task: 9, Rules: []Rule{{Name: "r", Auto: new(Automatic), Kind: RuleObject, Base: "b", Tags: true}}, Groups: []GroupAdd{{ID: 1, Servers: []Server{{Addr: "h:1"}}}}, Slots: []SlotRange{{End: 1023, Group: 1}}},
		UserSet{Name: "ann", Rules: "on", Was: "off", Extended: true},
		TokenAdd{Name: "aaaaaaaa", Key: strings.Repeat("a", 64), Until: 5, Reusable: true}, TokenUse{Name: "aaaaaaaa", Node: "n2", Incarnation: "i2"},
		JobCreate{Kind: JobMigrate, Moves: moves, Options: JobOptions{KeysPerSecond: 1, BytesPerSecond: 2, Consent: true, Separate: true}},
		RuleAdd{Rule: Rule{Name: "r", DB: new(int), Prefixes: []string{"p"}, Slot: 1, Base: "b", Tags: true, Except: []int{2}, Auto: &Automatic{Command: "EVAL", Requests: 1, Splittable: true}}, Replace: true}, RuleDel{Name: "r", Decline: true, Unused: true},
		RulesImport{Rules: []Rule{{Name: "r", Tags: true, Kind: RuleObject, Separator: ":", ExceptPairs: []GroupPair{{1, 2}}, Replaces: []FormerRule{{Name: "q", Base: "b", Auto: new(Automatic)}}}}},
		JobSetState{ID: 3, State: JobPaused, Reason: "asked to"},
		JobLimit{ID: 3, KeysPerSecond: 1, BytesPerSecond: 2}, JobForce{ID: 3}, SlotsForced{Job: 3, Epoch: 4, Word: 5},
		JobReport{ID: 3, Progress: JobProgress{SlotsTotal: 1, SlotsDone: 1, Keys: 2, Bytes: 3, KeysPerSecond: 0.1, ETA: -1, At: 4}, Reason: "slow"},
		SlotsHold{Job: 3, Moves: moves}, SlotsMigrate{Job: 3, Epoch: 4, Seen: 5}, SlotsReverse{Job: 3, Epoch: 4}, SlotsRelease{Job: 3, Epoch: 4},
		SlotsDone{Job: 3, Epoch: 4}, SlotsCleaned{Job: 3, Epoch: 4},
		SlotsCopy{Job: 3, Moves: moves}, SlotsCut{Job: 3, Epoch: 4}, SlotsResume{Job: 3, Epoch: 4}, SlotsSwitch{Job: 3, Epoch: 4, Target: &Position{ReplID: "h", Offset: 3}},
		PromotionBegin{Group: 7, Kind: PromotionReplace, From: "127.0.0.1:7001", FromRunID: "aa", To: "127.0.0.1:7002", Force: true, Reason: "dead", Server: &server},
		PromotionDone{Group: 7, Epoch: 4, Server: server, Fork: &Fork{Addr: "127.0.0.1:7001", RunID: "aa", ReplID: "bb", Offset: 1, Seen: 2, Epoch: 4, At: 3, AtMost: &Bound{}, Forced: true}, Origin: &Origin{ReplID: "r", Offset: 1, At: 3, Quiet: true}, PauseMS: 5, Estimate: "e", Note: "n"},
		PromotionAbandon{Group: 7, Epoch: 4, Reason: "late"}, GroupNote{Group: 7, Text: "t", Conflicts: new(true)},
		ForkMeasured{Group: 7, Epoch: 4, LostBytes: 70, Lost: &LostWrites{Writes: 1, Deletions: 2, Keys: []LostKey{{DB: -1, Key: []byte("\xff\x00")}}}, Note: "hung"},
		ForkBounded{Group: 7, Epoch: 4, AtMost: Bound{Writes: 1, Nodes: 2, Silent: 3}},
	}
}

func TestCommandRoundTrip(t *testing.T) {
	if got, want := len(bodies()), len(decoders); got != want {
		t.Fatalf("%d bodies are tried, %d are known", got, want)
	}
	for _, body := range bodies() {
		want := Command{RequestID: "r", Who: "w", At: 7, ExpectEpoch: 8, ExpectGroupEpoch: 9, Body: body}
		data, err := want.Encode()
		if err != nil {
			t.Fatalf("%s: %v", body.typeName(), err)
		}
		got, err := DecodeCommand(data)
		if err != nil {
			t.Fatalf("%s: %v", body.typeName(), err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", body.typeName(), got, want)
		}
	}
}

func TestCommandNeverShowsSecrets(t *testing.T) {
	s := initialised(t)
	for _, body := range []Body{
		GroupAdd{ID: 1, Servers: []Server{{Addr: "127.0.0.1:1"}}, Auth: &Credentials{User: "u", Password: "hush"}},
		GroupAuth{Group: 1, Auth: &Credentials{Password: "hush"}},
		SettingSet{Name: "backend-password", Value: "hush"},
		SettingSet{Name: "backend-password", Value: strings.Repeat("hush", 1000)},
		SettingsSet{Settings: []SettingSet{{Name: "timeout", Value: "5s"}, {Name: "backend-password", Value: "hush"}}},
	} {
		_, outcome := Apply(s, 2, Command{Body: body})
		if strings.Contains(body.describe(s)+outcome.Message+outcome.Hint, "hush") {
			t.Errorf("%s: %q %q", body.typeName(), body.describe(s), outcome.Message)
		}
	}
}

func TestEncodeRefuses(t *testing.T) {
	for name, c := range map[string]struct {
		body Body
		want error
	}{
		"no body":   {nil, ErrUnknownCommand},
		"not UTF-8": {SettingSet{Name: "backend-password", Value: "\xff"}, ErrNotText},
	} {
		if _, err := (Command{Body: c.body}).Encode(); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if _, err := (Command{Body: SettingSet{Value: strings.Repeat("x", MaxCommandSize)}}).Encode(); err == nil {
		t.Error("a command beyond the limit was encoded")
	}
}

func TestDecodeRefuses(t *testing.T) {
	for name, text := range map[string]string{
		"nothing":        ``,
		"not JSON":       `timeout`,
		"another format": `{"format":2,"type":"group-del","request_id":"r","body":{"id":1}}`,
		"another type":   `{"format":1,"type":"group-bake","request_id":"r","body":{"id":1}}`,
		"unknown field":  `{"format":1,"type":"group-del","request_id":"r","body":{"id":1},"urgent":true}`,
		"no body":        `{"format":1,"type":"group-del","request_id":"r"}`,
		"trailing data":  `{"format":1,"type":"group-del","request_id":"r","body":{"id":1}} {}`,
		"unknown state":  `{"format":1,"type":"job-set-state","request_id":"r","body":{"id":1,"state":"asleep"}}`,
		"another kind":   `{"format":1,"type":"job-create","request_id":"r","body":{"kind":"burn","moves":[],"options":{}}}`,
		"a huge number":  `{"format":1,"type":"group-del","request_id":"r","body":{"id":99999999999999999999}}`,
	} {
		if c, err := DecodeCommand([]byte(text)); !errors.Is(err, ErrUnknownCommand) {
			t.Errorf("%s: %+v, %v", name, c, err)
		}
	}
}

// FuzzApply checks that applying any decodable command preserves the invariants, does not modify the input state, and yields a
// state that can be encoded and decoded.
func FuzzApply(f *testing.F) {
	if testing.Short() {
		f.Skip("a long test")
	}
	for _, body := range bodies() {
		data, err := Command{RequestID: "r", Body: body}.Encode()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	for _, body := range []Body{
		SlotsCleaned{Job: 11, Epoch: 12}, SlotsDone{Job: 11, Epoch: 15}, SlotsMigrate{Job: 11, Epoch: 17}, SlotsRelease{Job: 11, Epoch: 17},
		SlotsHold{Job: 11, Moves: []SlotMove{{Start: 12, End: 19, From: 7, To: 8}}}, JobSetState{ID: 11, State: JobCancelling, Reason: "\x00"},
	} {
		data, err := Command{RequestID: "r", Body: body}.Encode()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := DecodeCommand(data)
		if err != nil {
			if !errors.Is(err, ErrUnknownCommand) {
				t.Fatalf("error of another kind: %v", err)
			}
			return
		}
		for _, s := range []*State{NewState(), initialised(t), moving(t), promoting(t)} {
			before := mustEncode(t, s)
			next, outcome := Apply(s, s.Epoch+1, c)
			if mustEncode(t, s) != before {
				t.Fatal("the given state was changed")
			}
			if err := next.CheckInvariants(); err != nil {
				t.Fatalf("%s: %v", c.Body.typeName(), err)
			}
			if outcome.Err() == nil && next.Epoch != s.Epoch+1 {
				t.Fatalf("applied, but epoch %d", next.Epoch)
			}
			if _, err := DecodeState([]byte(mustEncode(t, next))); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// initialised returns a state with a node and a group that has slots.
func initialised(tb testing.TB) *State {
	tb.Helper()
	s := NewState()
	for _, body := range []Body{
		ClusterInit{ClusterID: "c1", Node: Node{ID: "n0", Incarnation: "i0", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2"}, Format: StateFormat},
		GroupAdd{ID: 7, Servers: []Server{{Addr: "127.0.0.1:7777"}}},
		SlotsAssign{Ranges: []SlotRange{{Start: 0, End: 99, Group: 7}}},
	} {
		s = mustApply(tb, s, body)
	}
	return s
}
