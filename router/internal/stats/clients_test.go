package stats

import (
	"fmt"
	"testing"
)

func TestClientsStayBoundedAndKeepTheLargest(t *testing.T) {
	var c Clients
	heavy := Client{"app", "heavy"}
	for i := range 50_000 {
		if c.Add(Client{"app", fmt.Sprint(i)}, Use{Requests: 1}); i%100 == 0 {
			c.Add(heavy, Use{Requests: 2})
		}
	}
	use, _ := c.Recent(1)
	var sum Use
	for _, u := range use {
		sum = sum.Plus(u)
	}
	if len(use) > 1100 || use[heavy].Requests != 1000 || sum.Requests != 51_000 || sum != c.Users["app"] {
		t.Errorf("%d clients, the heavy one with %+v, all with %+v", len(use), use[heavy], sum)
	}
}
