package aof

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/router/resp"
)

// write returns a Log for a script of words: "@N" is a timestamp of N seconds, "h:N" a heartbeat and "EVENT:N" a marker at N
// milliseconds, and "/" starts a file. Any other word is a command without arguments.
func write(t *testing.T, script string) Log {
	const start = 1_000_000
	log := Log{Label: "c/1"}
	for i, part := range strings.Split(script, "/") {
		var data []byte
		for word := range strings.FieldsSeq(part) {
			name, number, timed := strings.Cut(strings.Replace(word, "@", "@:", 1), ":")
			n, _ := strconv.ParseInt(number, 10, 64)
			switch {
			case !timed:
				data = resp.AppendCommandStrings(data, word)
			case name == "@":
				data = fmt.Appendf(data, "#TS:%d\r\n", start/1000+n)
			case name == "h":
				data = resp.AppendCommandStrings(data, "SET", fence.HeartbeatKey, position.Heartbeat{Origin: log.Label, Epoch: 1, ReplID: "r", Offset: n, At: start + n}.String())
			default:
				data = resp.AppendCommandStrings(data, "SET", fence.MarkerKey, fence.Marker(fence.Event(name), start+n)[4])
			}
		}
		log.Paths = append(log.Paths, filepath.Join(t.TempDir(), strconv.Itoa(i)))
		if err := os.WriteFile(log.Paths[i], data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return log
}

func TestCut(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		script, want string
		confirmed    bool
	}{
		"timestamps decide between heartbeats":   {"h:9000 @9 a @10 b @11 c h:12000 d", "a b", true},
		"a lagging replica":                      {"@50 h:9000 a @51 h:10000 h:11000 b", "a", true},
		"a clock that is behind":                 {"@1 h:10000 a @2 h:11000 b", "a", true},
		"a transaction stays whole":              {"h:10000 @10 MULTI a @11 b EXEC c h:12000", "MULTI a b EXEC", true},
		"a torn transaction":                     {"h:10000 @10 a MULTI b", "a", false},
		"a later file":                           {"h:1000 @1 a / @10 b / @11 c h:12000", "a b", true},
		"no heartbeat follows":                   {"h:10000 @10 a @11 b", "a", false},
		"the target of an earlier cutover":       {"h:10000 @11 copy cutover:10499 a h:11500", "copy", true},
		"the source of a later cutover":          {"h:10000 @10 a cutover:10501 unlink h:11000", "a", true},
		"a write between a flush and its marker": {"h:10000 @10 a flush:10500 b FLUSHALL c h:11000", "a b", true},
		"a flush through a node that is behind":  {"h:10000 a h:11000 b flush:10500 FLUSHDB c", "a b", true},
		"an earlier flush":                       {"h:10000 @10 a flush:10499 FLUSHALL b @11 c h:11500", "a FLUSHALL b", true},
		"a rewind":                               {"h:10000 @10 a rewind:10500 b h:11000", "a", true},
	} {
		log := write(t, c.script)
		cut := log.Cut(t.Context(), 1_010_500, len(log.Paths))
		var got []string
		_, _ = log.Scan(Place{}, func(file int, cmd *Command) bool {
			if !cmd.Is("SET") && (file < cut.File || file == cut.File && cmd.End <= cut.Offset) {
				got = append(got, string(cmd.Args[0]))
			}
			return true
		})
		if strings.Join(got, " ") != c.want || cut.Confirmed != c.confirmed {
			t.Errorf("%s: got %q with %+v", name, got, cut)
		}
	}
}

// FuzzScan checks that the part of any file that Scan calls whole is a valid file.
func FuzzScan(f *testing.F) {
	f.Add([]byte("#TS:1\r\n*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n*1\r\n$4\r\nEXEC\r\n*2\r\n$3\r\nDEL\x00\x00"))
	f.Add([]byte("*1\r\n$9223372036854775807\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		path, limit := filepath.Join(t.TempDir(), "aof"), int64(len(data))
		for _, valid := range []bool{false, true} {
			if err := os.WriteFile(path, data[:limit], 0o600); err != nil {
				t.Fatal(err)
			}
			whole, err := Scan(path, 0, func(*Command) bool { return true })
			if whole > limit || valid && (err != nil || whole != limit) {
				t.Fatalf("got %d of %d bytes, %v", whole, limit, err)
			}
			limit = whole
		}
	})
}
