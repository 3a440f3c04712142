package backup

import (
	"fmt"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

func TestRestoreFollowsRules(t *testing.T) {
	t.Parallel()
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	fill(t, two, 50)
	original, _ := mustSave(t, servers{one}, servers{two})
	withRule := func(file string) change {
		return replace(file, `"slots":`, `"rules": [{"name": "r", "prefixes": ["key"], "slot": 600}], "slots":`)
	}
	if _, err := Restore(t.Context(), changed(t, original, withRule(manifestFile))); !strings.Contains(fmt.Sprint(err), "co-location rules") {
		t.Errorf("restore without the backup's rule: %v", err)
	}
	c, only := changed(t, original, withRule(manifestFile), withRule(tableFile)), resptest.StartRedis(t)
	c.Groups = [][]string{{only.Addr}}
	_, err := Restore(t.Context(), c)
	must(t, err)
	if got := only.Do(t, "EVAL", "return #redis.call('KEYS', 'key*')", "0"); got != "50" {
		t.Errorf("%s of 50 keys were restored", got)
	}
}
