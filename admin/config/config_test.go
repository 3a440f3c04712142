package config

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/urfave/cli/v2"
)

func TestComplete(t *testing.T) {
	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte("from file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	tests := []struct {
		name  string
		in    func(*Config)
		check func(Config) bool
		err   string // expected substring of the error; empty for success
	}{
		{"defaults", func(*Config) {}, func(c Config) bool {
			return c.PeerAddr == "127.0.0.1:29000" && c.HTTPAddr == "127.0.0.1:39000" && c.AdvertiseAddr == c.Addr && c.Loops >= 1
		}, ""},
		{"port 0", func(c *Config) { c.Addr = "127.0.0.1:0" }, func(c Config) bool {
			return c.PeerAddr == "127.0.0.1:0" && c.HTTPAddr == "127.0.0.1:0"
		}, ""},
		{"IPv6", func(c *Config) { c.Addr = "[::1]:7000" }, func(c Config) bool { return c.PeerAddr == "[::1]:17000" }, ""},
		{"explicit", func(c *Config) { c.HTTPAddr, c.AdvertiseHTTPAddr = "127.0.0.1:80", "web:80" }, func(c Config) bool {
			return c.HTTPAddr == "127.0.0.1:80" && c.AdvertiseHTTPAddr == "web:80"
		}, ""},
		{"secret file", func(c *Config) { c.SecretFile = secretFile }, func(c Config) bool { return c.Secret == "from file" }, ""},
		{"exposed with a secret", func(c *Config) { c.Addr, c.Secret = "10.1.2.3:19000", "s" }, func(c Config) bool {
			return c.AdvertisePeerAddr == "10.1.2.3:29000"
		}, ""},
		{"exposed without a secret", func(c *Config) { c.Addr = "10.1.2.3:19000" }, nil, `--addr "10.1.2.3:19000": a non-loopback address requires a cluster secret`},
		{"a list of nodes", func(c *Config) { c.Addr = "127.0.0.1:19000,127.0.0.1:19001" }, nil, "reads CODIS_ADDR as its listen address"},
		{"exposed peer port", func(c *Config) { c.PeerAddr = "10.1.2.3:1" }, nil, "--peer-addr"},
		{"exposed HTTP port", func(c *Config) { c.HTTPAddr = ":1" }, nil, "--http-addr"},
		{"exposed Sentinel port", func(c *Config) { c.SentinelAddr = "10.1.2.3:26379" }, nil, `--sentinel-addr "10.1.2.3:26379": a non-loopback address requires a cluster secret`},
		{"host name without a secret", func(c *Config) { c.Addr = "db1:19000" }, nil, "a non-loopback address requires a cluster secret"},
		{"wildcard without advertised address", func(c *Config) { c.Addr, c.Secret = "0.0.0.0:19000", "s" }, nil, "set --advertise-addr"},
		{"no peer port left", func(c *Config) { c.Addr = "127.0.0.1:60000" }, nil, "set --peer-addr"},
		{"no HTTP port left", func(c *Config) { c.Addr = "127.0.0.1:50000" }, nil, "set --http-addr"},
		{"no port", func(c *Config) { c.Addr = "localhost" }, nil, "expected host:port"},
		{"bad port", func(c *Config) { c.PeerAddr = "127.0.0.1:99999" }, nil, `"99999" is not a port`},
		{"one address twice", func(c *Config) { c.HTTPAddr = c.Addr }, nil, "--addr has the same address"},
		{"bad id", func(c *Config) { c.ID = "a b" }, nil, "--id"},
		{"no dir", func(c *Config) { c.Dir = "" }, nil, "--dir"},
		{"bad join", func(c *Config) { c.Join = []string{"127.0.0.1:1", "x"} }, nil, `--join "x"`},
		{"negative loops", func(c *Config) { c.Loops = -1 }, nil, "--loops"},
		{"bad level", func(c *Config) { c.LogLevel = "loud" }, nil, "--log-level"},
		{"bad format", func(c *Config) { c.LogFormat = "xml" }, nil, "--log-format"},
		{"long socket path", func(c *Config) { c.Unix = strings.Repeat("x", 104) }, nil, "--unix"},
		{"admin password file", func(c *Config) { c.AdminPasswordFile = secretFile }, func(c Config) bool { return c.AdminPassword == "from file" }, ""},
		{"exposed with a token", func(c *Config) { c.Addr, c.Token, c.Join = "10.1.2.3:19000", "t", []string{"10.1.2.4:19000"} }, func(c Config) bool { return c.Token == "t" }, ""},
		{"token after the first start", func(c *Config) { c.Dir, c.TokenFile = filepath.Dir(secretFile), "/no/such/file" }, func(c Config) bool { return c.Secret == "from file\n" }, ""},
		{"token and secret", func(c *Config) { c.Token, c.Secret, c.Join = "t", "s", []string{"127.0.0.1:1"} }, nil, "--token and --secret are mutually exclusive"},
		{"token without join", func(c *Config) { c.Token = "t" }, nil, "--token needs --join"},
		{"two secrets", func(c *Config) { c.Secret, c.SecretFile = "s", secretFile }, nil, "mutually exclusive"},
		{"missing secret file", func(c *Config) { c.SecretFile = secretFile + "x" }, nil, "--secret-file"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := DefaultConfig()
			tt.in(&c)
			got, err := c.Complete()
			if tt.err != "" {
				if err == nil || !strings.Contains(err.Error(), tt.err) {
					t.Fatalf("got error %v, want one that contains %q", err, tt.err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if !tt.check(got) {
				t.Errorf("got %+v", got)
			}
			again, err := got.Complete()
			if err != nil || !reflect.DeepEqual(again, got) {
				t.Errorf("completed twice: got %+v, %v, want %+v", again, err, got)
			}
		})
	}
}

func TestSecretIsNotInErrors(t *testing.T) {
	c := DefaultConfig()
	c.Secret, c.Password, c.AdminPassword, c.SecretFile, c.LogLevel = "hush1", "hush2", "hush3", "/no/such/file", "loud"
	_, err := c.Complete()
	if err == nil || strings.Contains(err.Error(), "hush") {
		t.Errorf("got %v", err)
	}
}

func TestPasswordFileHasOneLine(t *testing.T) {
	c := DefaultConfig()
	c.AdminPasswordFile = filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(c.AdminPasswordFile, []byte("old\nappended\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Complete(); err == nil || !strings.Contains(err.Error(), "more than one line") {
		t.Errorf("got %v", err)
	}
}

// TestSetLevel checks that a level change affects existing loggers, including derived ones.
func TestSetLevel(t *testing.T) {
	t.Parallel()
	c := DefaultConfig()
	var out strings.Builder
	log := c.Logger(&out).With("component", "x")
	for _, step := range []struct{ level, want string }{{"warn", ""}, {"start", "level=INFO"}, {"debug", "level=DEBUG"}, {"error", ""}} {
		out.Reset()
		c.SetLevel(step.level)
		log.Debug("a")
		log.Info("a")
		if got := out.String(); !strings.Contains(got, step.want) || step.want == "" && got != "" {
			t.Errorf("%s: %q", step.level, got)
		}
	}
}

func TestBound(t *testing.T) {
	c := DefaultConfig()
	c.Addr, c.PeerAddr, c.AdvertisePeerAddr = "127.0.0.1:0", "127.0.0.1:5", "nat:6"
	c, err := c.Complete()
	if err != nil {
		t.Fatal(err)
	}
	c = c.Bound("127.0.0.1:1001", "127.0.0.1:5", "127.0.0.1:1003")
	got := []string{c.Addr, c.AdvertiseAddr, c.PeerAddr, c.AdvertisePeerAddr, c.HTTPAddr, c.AdvertiseHTTPAddr}
	want := []string{"127.0.0.1:1001", "127.0.0.1:1001", "127.0.0.1:5", "nat:6", "127.0.0.1:1003", "127.0.0.1:1003"}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// load calls Load with the given flags, environment and config file contents.
func load(t *testing.T, flags, env map[string]string, file string) (Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "codis.conf")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	lookup := func(m map[string]string) func(string) (string, bool) {
		return func(name string) (string, bool) {
			v, ok := m[name]
			return v, ok
		}
	}
	env["CODIS_CONFIG"] = path
	return Load(Sources{Flag: lookup(flags), Getenv: lookup(env)})
}

func TestLoadPrecedence(t *testing.T) {
	type m = map[string]string
	tests := []struct {
		name       string
		flags, env m
		file       string
		want       string
	}{
		{"default", m{}, m{}, "", ""},
		{"file", m{}, m{}, "zone file\n", "file"},
		{"environment over file", m{}, m{"CODIS_ZONE": "env"}, "zone file\n", "env"},
		{"flag over environment", m{"zone": "flag"}, m{"CODIS_ZONE": "env"}, "zone file\n", "flag"},
		{"empty variable is unset", m{}, m{"CODIS_ZONE": ""}, "zone file\n", "file"},
		{"empty flag is set", m{"zone": ""}, m{"CODIS_ZONE": "env"}, "zone file\n", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c, err := load(t, tt.flags, tt.env, tt.file)
			if err != nil {
				t.Fatal(err)
			}
			if c.Zone != tt.want {
				t.Errorf("got %q, want %q", c.Zone, tt.want)
			}
		})
	}
}

func TestLoadFile(t *testing.T) {
	c, err := load(t, map[string]string{}, map[string]string{}, `
# a comment
id n7
	join   10.0.0.1:19000, 10.0.0.2:19000
password "two words"
pprof yes
loops 3
unix ""
`)
	if err != nil {
		t.Fatal(err)
	}
	want := DefaultConfig()
	want.file = c.file
	want.ID, want.Password, want.Pprof, want.Loops = "n7", "two words", true, 3
	want.Join = []string{"10.0.0.1:19000", "10.0.0.2:19000"}
	if !reflect.DeepEqual(c, want) {
		t.Errorf("got %+v, want %+v", c, want)
	}
	for name, file := range map[string]string{
		"line 2: unknown setting \"maxclients\"":                 "id n1\nmaxclients 5\n",
		"line 2: loops: \"many\"":                                "\nloops many",
		"line 1: id has no value":                                "id",
		"line 3: id is already set on line 1":                    "id a\n\nid b",
		"line 1: id: unbalanced quotes":                          `id "a`,
		"line 1: pprof: \"maybe\"":                               "pprof maybe",
		"line 1: password: a comment needs its own line":         "password x # the old one",
		"line 2: password: use straight double quotes":           "\npassword 'x'",
		"line 1: password: separate name and value with a space": "password = x",
	} {
		if _, err := load(t, map[string]string{}, map[string]string{}, file); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), name) {
			t.Errorf("got %v, want %q", err, name)
		}
	}
}

// TestFileEncodings checks that config and secret files are read correctly with any encoding and line ending.
func TestFileEncodings(t *testing.T) {
	const file = "password \"two # words\" # said\nzone ä\n"
	wide := func(text string) string {
		var b strings.Builder
		for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
			b.Write([]byte{byte(unit), byte(unit >> 8)})
		}
		return b.String()
	}
	for name, save := range map[string]func(string) string{
		"clean":    func(text string) string { return text },
		"BOM":      func(text string) string { return "\ufeff" + text },
		"CRLF":     func(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") },
		"CR":       func(text string) string { return strings.ReplaceAll(text, "\n", "\r") },
		"UTF-16":   wide,
		"no-break": func(text string) string { return strings.Replace(text, " ", "\u00a0", 1) },
	} {
		secret := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(secret, []byte(save("hush\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := load(t, map[string]string{"secret-file": secret}, map[string]string{}, save(file))
		if err == nil {
			c, err = c.Complete()
		}
		if err != nil || c.Password != "two # words" || c.Zone != "ä" || c.Secret != "hush" {
			t.Errorf("%s: password %q, zone %q, secret %q, %v", name, c.Password, c.Zone, c.Secret, err)
		}
	}
}

// TestLoopsFollowGOMAXPROCS checks that the default honours a container's CPU quota rather than the machine's core count.
func TestLoopsFollowGOMAXPROCS(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4 * runtime.NumCPU()))
	if c, err := DefaultConfig().Complete(); err != nil || c.Loops != 2*runtime.NumCPU() {
		t.Errorf("%d loops, %v", c.Loops, err)
	}
}

func TestLoadNamesTheSource(t *testing.T) {
	_, err := load(t, map[string]string{}, map[string]string{"CODIS_LOOPS": "x"}, "")
	if err == nil || !strings.Contains(err.Error(), "CODIS_LOOPS") {
		t.Errorf("got %v, want the variable's name", err)
	}
	_, err = load(t, map[string]string{"loops": "x"}, map[string]string{}, "")
	if err == nil || !strings.Contains(err.Error(), "--loops") {
		t.Errorf("got %v, want the flag's name", err)
	}
}

func TestFromCLI(t *testing.T) {
	t.Setenv("CODIS_ZONE", "z1")
	var got Config
	app := &cli.App{Writer: io.Discard, Flags: Flags(), Action: func(c *cli.Context) (err error) {
		got, err = FromCLI(c)
		return err
	}}
	if err := app.Run([]string{"codis", "--id", "n1", "--pprof", "--join", "127.0.0.1:1,127.0.0.1:2"}); err != nil {
		t.Fatal(err)
	}
	if got.ID != "n1" || !got.Pprof || got.Zone != "z1" || len(got.Join) != 2 || got.PeerAddr == "" {
		t.Errorf("got %+v", got)
	}
}

func FuzzParseFile(f *testing.F) {
	f.Add("id n1\n# c\nzone \"a b\"\n")
	f.Fuzz(func(t *testing.T, text string) {
		lines, err := parseFile(text)
		if err != nil {
			return
		}
		for _, l := range lines {
			if l.name == "" || l.number < 1 || strings.ContainsAny(l.name, " \t\n") {
				t.Errorf("got %+v", l)
			}
		}
	})
}

// TestExample checks that the example lists every option with its correct default.
func TestExample(t *testing.T) {
	t.Parallel()
	example := Example()
	var set []string
	for line := range strings.Lines(example) {
		if name, ok := strings.CutPrefix(line, "#"); ok && name[0] != ' ' && strings.Contains(name, " ") {
			set = append(set, name)
		}
	}
	for _, f := range fields() {
		if !strings.Contains(example, "\n#"+f.name) {
			t.Errorf("it lacks %s", f.name)
		}
	}
	path := filepath.Join(t.TempDir(), "codis.conf")
	for text, lines := range map[string]int{example: 0, strings.Join(set, ""): len(set)} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, want := DefaultConfig(), DefaultConfig()
		want.file = path
		if err := got.loadFile(path, fields()); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("with %d lines: %+v, %v; want the defaults", lines, got, err)
		}
	}
	if len(set) < 5 {
		t.Errorf("the example has only these defaults: %q", set)
	}
}

// TestOTLPReceiver checks that the flag takes precedence over the standard OpenTelemetry variables.
func TestOTLPReceiver(t *testing.T) {
	type m = map[string]string
	for _, c := range []struct {
		name       string
		flags, env m
		want       OTLP
		refusal    string
	}{
		{"none", m{}, m{}, OTLP{}, ""},
		{"flag", m{"otlp-endpoint": "http://a:4318"}, m{"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:4318"}, OTLP{Endpoint: "http://a:4318"}, ""},
		{"standard variable", m{"trace-sample": "100"}, m{"OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": "http://b:4318"}, OTLP{Variables: true, TraceSample: 100}, ""},
		{"disabled", m{}, m{"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:4318", "OTEL_SDK_DISABLED": "true"}, OTLP{}, ""},
		{"no URL", m{"otlp-endpoint": "a:4318"}, m{}, OTLP{}, "expected a URL such as"},
		{"traces without a receiver", m{"trace-sample": "100"}, m{}, OTLP{}, "--otlp-endpoint"},
		{"negative", m{"otlp-endpoint": "http://a:4318", "trace-sample": "-1"}, m{}, OTLP{}, "--trace-sample"},
	} {
		cfg, err := load(t, c.flags, c.env, "")
		if err != nil {
			t.Fatal(err)
		}
		if cfg, err = cfg.Complete(); c.refusal != "" {
			if err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("%s: %v", c.name, err)
			}
		} else if err != nil || cfg.OTLP != c.want {
			t.Errorf("%s: %+v, %v", c.name, cfg.OTLP, err)
		}
	}
}
