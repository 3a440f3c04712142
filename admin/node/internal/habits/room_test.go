package habits_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

// indexPosts returns a habit that adds n posts to a search index, as NodeBB does. A word says nothing about its post's number.
func indexPosts(n int) string {
	var posts []string
	for i := range n {
		word := fmt.Sprintf("%c%c%c", 'a'+i%26, 'a'+i*7%23, 'a'+i*5%19)
		posts = append(posts, fmt.Sprintf("MULTI; ZADD idx:word:%s 1 %d; SADD idx:doc:%[2]d %[1]s; EXEC", word, i))
	}
	return strings.Join(posts, "; ")
}

// fillIndex writes the records, and an index of the same size whose words are much larger than its documents.
func (c *cluster) fillIndex() *cluster {
	c.compare("SADD idx:doc:1# a", 0, records/2)
	c.compare("ZADD idx:word:9000# 1 "+strings.Repeat("w", 50_000), 0, 250)
	c.fill()
	resptest.WaitFor(c.t, "the probes", func() bool {
		var keys int64
		for _, h := range c.Nodes[0].Prober().Snapshot() {
			keys += h.Keys
		}
		return keys >= records+records/2
	})
	return c
}

func TestUnevenRuleGoesToTheGroupWithTheMostRoom(t *testing.T) {
	t.Parallel()
	for _, memory := range []string{"1gb", "0"} {
		t.Run("maxmemory "+memory, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, memory)
			if memory != "0" {
				c.servers[1].Do(t, "CONFIG", "SET", "maxmemory", "2gb")
			}
			c.fillIndex().compare(indexPosts(300), 0, 1)
			c.awaitJobs()
			s := c.state()
			at := slices.IndexFunc(s.Rules, func(r topology.Rule) bool { return r.Kind == topology.RulePin })
			if at < 0 || memory != "0" && s.Slots[s.Rules[at].Slot].Group != 2 {
				t.Fatalf("got the rules %+v", s.Rules)
			}
			nodetest.AwaitWarning(t, c.addr, "colocation-skew", s.Rules[at].Name, "larger than the average")
		})
	}
}

func TestRefusedRuleHasOneSize(t *testing.T) {
	t.Parallel()
	for name, memory := range map[string]string{"no room": "30mb", "the operator's limit": "1gb"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3, memory).fillIndex()
			if nodetest.Do(t, c.addr, "CODIS.CONFIG", "SET", "colocate-max-rules", "10"); memory == "1gb" {
				nodetest.Do(t, c.addr, "CODIS.CONFIG", "SET", "colocate-max-share", "20")
			}
			size := func() string {
				refusal := c.refusal(indexPosts(20), 0, 1)
				if nodetest.WantText(t, refusal, "CROSSSLOT", "colocate-max-share"); strings.Contains(refusal, "half of its memory") != (memory == "30mb") {
					t.Fatal(refusal)
				}
				return regexp.MustCompile(`it would hold [^,]*,`).FindString(refusal)
			}
			first := size()
			c.compare("ZADD idx:word:8000# 1 "+strings.Repeat("w", 50_000), 0, 60)
			nodetest.WaitFor(t, "both to report the new size", func() error {
				if now := size(); now != first {
					return nodetest.Lacks(nodetest.Do(t, c.addr, "CODIS.JSON", "CODIS.INFO").Text(), now)
				}
				return fmt.Errorf("still %q", first)
			})
		})
	}
}

func TestSmallDatabaseIsPinnedLikeAPrefix(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "1gb").fill()
	const count = "EVAL return(redis.call('dbsize')) 0"
	c.compare("SELECT 1; SET # v", 0, 3000)
	c.compare("MULTI; SET 1 v; "+count+"; EXEC; SELECT 0", 0, 1)
	nodetest.WantText(t, c.refusal("MULTI; SET 1 v; "+count+"; EXEC", 0, 1), "it would pin the whole database")
}
