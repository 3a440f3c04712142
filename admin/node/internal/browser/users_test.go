package browser_test

import (
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestPageUsersAndKeys(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	cfg := nodetest.NewConfig(t)
	cfg.ID, cfg.Password = "n1", "sesame"
	c := nodetest.NewClusterOf(t, cfg)
	const markup = "<img/src=x/onerror=alert(1)>"
	root := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), Password: "sesame", Name: "billing"})
	for _, line := range []string{"CODIS.GROUP ADD 1 " + resptest.StartRedis(t).Addr, "CODIS.ASSIGN AUTO", "CODIS.COLOCATE ADD carts PREFIX shop:",
		"HSET shop:1 html " + markup + " binary \xff\x00", "EXPIRE shop:1 450000", "SET log:1 classified", "SET bank:1 classified"} {
		if _, err := root.Do(t.Context(), strings.Fields(line)...); err != nil {
			t.Fatal(line, err)
		}
	}
	resptest.WaitFor(t, "the rule to apply", func() bool {
		_, rule := c.Nodes[0].Store().State().Placement().Locate(0, []byte("shop:1"))
		return rule != nil
	})
	p := openPage(t, c.HTTP(0))
	p.allowFailedRequests(true) // a rejection counts as a failed request
	p.logIn("admin", "sesame")
	p.visit("users")
	p.click("Add user…")
	p.fill("f-name", "ann")
	p.fill("f-password", "two words")
	p.fill("f-rules", "~* +@all")
	p.do(`document.getElementById("f-role").focus()`)
	p.press("r")
	p.review("add-user")
	p.confirm("Save")
	p.click("Edit… ann")
	p.fill("f-rules", "+nonsense")
	p.click("Save")
	p.see("Code BADARG")
	p.fill("f-rules", "~shop:* %W~log:* +@read +@connection")
	p.confirm("Save")
	p.click("Add user…")
	p.fill("f-name", "ann")
	p.fill("f-password", "other")
	p.click("Save")
	p.see("User ann already exists.")
	p.press(kb.Escape)
	p.review("users")
	ann := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), User: "ann", Password: "two words", Name: "storefront"})
	p.visit("keys")
	p.inspect("bank:1", "classified", "No expiry", "10 bytes")

	p.click("Log out")
	p.logIn("ann", "two words")
	p.lacks("classified")
	p.inspect("bank:1", "user ann may not run TYPE on this key")
	p.inspect("log:1", "user ann may not run GETRANGE on this key")
	p.lacks("classified")
	p.inspect("shop:2", "The key does not exist")
	p.inspect("shop:1", "hash", "5 d ", "2 elements", "carts", markup, `"\xff\x00"`)
	p.review("keys")
	p.visit("clients")
	p.see("storefront")
	p.lacks("billing")
	p.visit("users")
	p.see("requires the role admin")
	p.visit("nodes")
	p.see("Add node…")
	p.offersNo("Add node…")
	p.visit("users")

	p.click("Log out")
	p.logIn("admin", "sesame")
	p.click("Delete… ann")
	p.confirm("Delete user")
	p.see("There are no users yet")
	resptest.WaitFor(t, "ann to be disconnected", func() bool { _, err := ann.Do(t.Context(), "PING"); return err != nil })
}

func TestPageListsClientsOfAllNodes(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	c := nodetest.NewCluster(t, 2)
	nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), Name: "app-local"})
	nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(1), Name: "app-<b>remote"})
	for range 210 {
		nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(1), Name: "worker"})
	}
	p := openPage(t, c.HTTP(0))
	p.visit("clients")
	p.see("200 of 212 connections")
	p.fill("filter", "APP-")
	p.see("2 of 2 connections")
	p.see("app-<b>remote")
	p.review("clients")
	c.Stop(1)
	p.fill("filter", "app")
	p.see("no reply from n2")
	p.see("app-local")
}

func (p *page) logIn(user, password string) {
	p.tb.Helper()
	p.fill("user", user)
	p.fill("password", password)
	p.click("Log in")
	p.see("Log out")
}

func (p *page) inspect(key string, want ...string) {
	p.tb.Helper()
	p.fill("key", key)
	p.click("Inspect")
	for _, text := range want {
		p.see(text)
	}
}

func (p *page) lacks(text string) {
	p.tb.Helper()
	if shown := p.text(); strings.Contains(shown, text) {
		p.tb.Errorf("the page shows %q: %s", text, shown)
	}
}
