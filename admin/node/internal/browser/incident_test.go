package browser_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

func TestPageExplainsAnIncident(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	master := resptest.StartRedis(t, "--save", "3600 1")
	c := nodetest.NewCluster(t, 1, []string{master.Addr})
	nodetest.Must(t, os.Mkdir(filepath.Join(master.Dir, "dump.rdb"), 0o700))
	nodetest.WaitResult(t, master.Addr, "saving started", "BGSAVE")
	for i := range 101 {
		nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "maxclients", fmt.Sprint(1000+i))
	}
	p := openPage(t, c.HTTP(0))
	p.wait("one alert", `document.querySelectorAll(".health > div > .callout").length === 1 && document.querySelector("[aria-label=Effects]")?.textContent.includes("rejects writes")`)
	p.review("effects")
	p.visit("machines")
	p.see("sick")
	p.review("sick")
	p.visit("history")
	p.see("group 1 added")
}
