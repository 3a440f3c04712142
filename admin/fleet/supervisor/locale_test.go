package supervisor

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestOnlyNewGroupsGetTheCLocale(t *testing.T) {
	s := topology.NewState()
	s.Format, s.Groups = cLocaleFormat, map[int]topology.Group{1: {}, 2: {}, 3: {}}
	s.Fleet.Servers = []topology.ManagedServer{
		{ID: "1-a", Group: 1, Phase: topology.ServerMember}, {ID: "2-a-c", Group: 2, Phase: topology.ServerMember}, {ID: "3-a", Group: 4, Phase: topology.ServerDetached},
	}
	for group, want := range map[int]string{1: "", 2: "-c", 3: "", 4: "-c", 5: "-c"} {
		if got := IDSuffix(s, group); got != want {
			t.Errorf("group %d: got %q, want %q", group, got, want)
		}
	}
	if s.Format--; IDSuffix(s, 5) != "" {
		t.Error("a group gets the C locale although older nodes would ignore that")
	}
}

func TestServersStartWithAMissingLocale(t *testing.T) {
	resptest.Needs(t, 6, 2)
	resptest.EveryServer(t)
	t.Setenv("LC_ALL", "xx_XX.UTF-8")
	s, cfg := topology.NewState(), Config{Bind: "127.0.0.1"}
	s.Fleet.Password, s.Fleet.Databases = "secret", 1
	binary, err := FindBinary(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"old", "new-c"} {
		d, m := directory(filepath.Join(t.TempDir(), id)), topology.ManagedServer{ID: id}
		if err := os.Mkdir(string(d), 0o700); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			resptest.WaitFor(t, "the server to exit", func() bool { exited, _ := d.terminate(); return exited })
		})
		resptest.WaitFor(t, "the server to start", func() bool {
			pid, running := d.process()
			if !running { // retry if another test took the port
				m.Addr = fmt.Sprint("127.0.0.1:", resptest.FreePort(t))
				_, _ = d.start(System, binary.Path, func() (string, error) { return cfg.redisConf(s, m, d) })
			}
			return pid != 0
		})
		t.Setenv("LC_ALL", "C.UTF-8")
		if got := slices.Contains(d.serverEnvironment(binary.Path), cLocale); got != (id == "new-c") {
			t.Errorf("%s: with an installed locale, got the C locale: %t", id, got)
		}
		t.Setenv("LC_ALL", "xx_XX.UTF-8")
	}
	if cmd, _, err := cfg.Command(t.Context(), s, "127.0.0.1:1", t.TempDir(), ""); err != nil || !slices.Contains(cmd.Environ(), cLocale) {
		t.Errorf("a temporary server does not get the C locale: %v", err)
	}
}
