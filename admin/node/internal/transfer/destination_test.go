package transfer_test

import (
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/lifecycle"

	"codis/admin"
	"codis/admin/backup"
	"codis/admin/internal/bucket"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// gateway forwards requests to an objectStore, and injects faults.
type gateway struct {
	*httputil.ReverseProxy
	denyDeletes, cutDownloads atomic.Bool
	unsummed, resumed         atomic.Int64
}

func newGateway(s *objectStore) *gateway {
	g := &gateway{ReverseProxy: httputil.NewSingleHostReverseProxy(s.EndpointURL())}
	g.FlushInterval, g.ErrorLog = -1, log.New(io.Discard, "", 0)
	g.ModifyResponse = func(r *http.Response) error {
		const limit = 8 << 10
		if g.cutDownloads.Load() && strings.HasSuffix(r.Request.URL.Path, ".rdb") && r.ContentLength > limit {
			r.Body = struct {
				io.Reader
				io.Closer
			}{io.MultiReader(io.LimitReader(r.Body, limit), iotest.ErrReader(io.ErrUnexpectedEOF)), r.Body}
		}
		return nil
	}
	return g
}

func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Method == http.MethodDelete && g.denyDeletes.Load():
		r.Header.Del("Authorization") // no policy restricts MinIO's root user
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") == "": // unlike Amazon S3, MinIO accepts this with Object Lock
		g.unsummed.Add(1)
	case r.Header.Get("Range") != "":
		g.resumed.Add(1)
	}
	g.ReverseProxy.ServeHTTP(w, r)
}

// shell runs the codis command against a node, with additional variables.
type shell struct {
	addr string
	env  []string
}

func (s shell) with(env ...string) shell { return shell{s.addr, slices.Concat(s.env, env)} }

func (s shell) run(t *testing.T, code int, line string, want ...string) string {
	t.Helper()
	path := nodetest.Binary(t)
	cmd := exec.CommandContext(nodetest.Within(t, 3*nodetest.Timeout), path, append(strings.Fields(line), "--addr", s.addr)...)
	cmd.Env = append(os.Environ(), s.env...)
	out, err := cmd.CombinedOutput()
	if t.Logf("codis %s\n%s", line, out); cmd.ProcessState.ExitCode() != code || !nodetest.ContainsAll(string(out), want) || strings.Contains(string(out), secretKey) {
		t.Fatalf("got %v, want exit code %d with %q, and no secret", err, code, want)
	}
	return string(out)
}

func (s shell) list(t *testing.T, destination string) []backup.Listed {
	t.Helper()
	var all struct{ Backups []backup.Listed }
	nodetest.Must(t, json.Unmarshal([]byte(s.run(t, 0, "backups --json "+destination)), &all))
	return all.Backups
}

// TestTheRightBackupIsThere runs its steps in order, on one production cluster, its copy and a bucket with Object Lock.
func TestTheRightBackupIsThere(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	store := newObjectStore(t)
	nodetest.Must(t, store.MakeBucket(t.Context(), "locked", minio.MakeBucketOptions{ObjectLocking: true}))
	nodetest.Must(t, store.SetObjectLockConfig(t.Context(), "locked", new(minio.Compliance), new(uint(1)), new(minio.Days)))
	g := newGateway(store)
	plain, secure := httptest.NewServer(g), httptest.NewTLSServer(g)
	t.Cleanup(plain.Close)
	t.Cleanup(secure.Close)
	production := shell{addr: nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr}).Addr(0)}
	staging := shell{addr: nodetest.NewCluster(t, 1).Addr(0)}
	offline := shell{nodetest.FreeAddr(t), []string{"AWS_ENDPOINT_URL_S3=" + plain.URL}}
	noise := make([]byte, 40<<10)
	rand.Read(noise)
	nodetest.Do(t, production.addr, "MSET", "owner", "production", "noise", string(noise))
	const url = "s3://locked/c"
	production.run(t, 0, "config set backup-keep 1 backup-to "+url+" backup-endpoint "+plain.URL)
	staging.run(t, 0, "config set backup-endpoint "+plain.URL)
	newestIn := func(t *testing.T, s shell, destination string) string {
		return awaitBackups(t, s.addr, "a backup", func(all admin.Backups) bool {
			return len(all.Backups) > 0 && all.Backups[0].State == "verified" && strings.Contains(all.Backups[0].Location, destination)
		}).Backups[0].Location
	}
	own, copied := newestIn(t, production, url), resptest.StartRedis(t)

	t.Run("a cut download resumes", func(t *testing.T) {
		g.cutDownloads.Store(true)
		defer g.cutDownloads.Store(false)
		staging.run(t, 0, "restore "+url+" --group "+copied.Addr)
		if nodetest.AwaitGet(t, staging.addr, "noise", string(noise)); g.resumed.Load() == 0 {
			t.Error("no download was cut")
		}
	})
	t.Run("a shared destination", func(t *testing.T) {
		nodetest.Do(t, staging.addr, "SET", "owner", "staging")
		staging.run(t, 0, "config set backup-to "+url, "backups of another cluster", own)
		foreign := newestIn(t, staging, url)
		nodetest.Do(t, production.addr, "SET", "owner", "mistake")
		production.run(t, 0, "rewind --yes --replace --from "+url, own)
		nodetest.WantGet(t, production.addr, "owner", "production")
		production.run(t, 0, "rewind --dry-run --from "+foreign, "the backup is of another cluster")
		production.run(t, 0, "backup --verify "+url, own)
		offline.run(t, 1, "restore "+url, "several clusters", own, foreign)
		offline.run(t, 0, "backups "+url, own, foreign, production.addr, staging.addr)

		dir := t.TempDir()
		production.run(t, 0, "backup --keep 1 "+dir)
		staging.run(t, 0, "config set backup-to "+dir, "backups of another cluster")
		newestIn(t, staging, dir)
		staging.run(t, 0, "config reset backup-to")
		production.run(t, 1, "rewind --from "+dir, "name one", production.addr, staging.addr)
	})
	for name, destination := range map[string]string{"bucket": url, "directory": t.TempDir()} {
		t.Run("a flush with a "+name, func(t *testing.T) {
			take := func() { production.run(t, 0, "backup --keep 1 "+destination) }
			if destination == url {
				take = func() { nextBackup(t, production.addr) }
			}
			take()
			before := offline.list(t, destination)
			nodetest.Do(t, production.addr, "FLUSHALL")
			take()
			take()
			remedy := "rewind --from " + before[0].Location + " --missing"
			nodetest.AwaitWarning(t, production.addr, "backup-shrunk", "has 2 keys", remedy)
			production.run(t, 0, "info", "degraded", remedy)
			production.run(t, 0, "backups", "yes, protected")
			if destination == url {
				production.run(t, 0, "rewind --from "+url, "the newest backup has 0 keys", before[0].Location)
			}
			production.run(t, 0, remedy+" --yes", "keys created 2")
			production.run(t, 0, "backups release")
			take()
			if after := offline.list(t, destination); len(after) != len(before) {
				t.Errorf("retention has left %v", after)
			}
		})
	}
	t.Run("deletion is denied", func(t *testing.T) {
		const url = "s3://vault/denied"
		g.denyDeletes.Store(true)
		production.run(t, 0, "config set backup-to "+url, "denies deletion")
		newestIn(t, production, url)
		nodetest.AwaitWarning(t, production.addr, "backup-unpruned", "Access Denied")
		production.run(t, 0, "backup --keep 1 "+url, "cannot delete")
		if list := offline.list(t, url); len(list) != 2 {
			t.Errorf("got %v, want the scheduled backup and the command's", list)
		}
		expired := offline.list(t, url)[1].Location
		prefix := strings.TrimPrefix(expired, "s3://vault/")
		nodetest.Must(t, store.SetBucketLifecycle(t.Context(), "vault", &lifecycle.Configuration{Rules: []lifecycle.Rule{{
			ID: "old", Status: "Enabled", RuleFilter: lifecycle.Filter{Prefix: prefix},
			Expiration: lifecycle.Expiration{Date: lifecycle.ExpirationDate{Time: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}},
		}}}))
		resptest.WaitFor(t, "the lifecycle rule", func() bool { return store.objects(prefix) == nil })
		nextBackup(t, production.addr)
		if list := offline.list(t, url); strings.Contains(production.run(t, 0, "backups", list[len(list)-1].Location), expired) {
			t.Error("the expired backup is still listed")
		}
		g.denyDeletes.Store(false)
		production.run(t, 0, "backup --keep 1 "+url)
		if left := store.objects("denied/codis-"); len(left) != 3 || strings.Contains(production.run(t, 0, "info"), "pruning") {
			t.Errorf("got %v, want one backup and no notice", left)
		}
	})
	t.Run("a file is deleted", func(t *testing.T) {
		const url = "s3://vault/denied"
		production.run(t, 0, "backup "+url)
		list := offline.list(t, url)
		damaged, intact := list[0].Location, list[1].Location
		nodetest.Must(t, store.RemoveObject(t.Context(), "vault", strings.TrimPrefix(damaged, "s3://vault/")+"/group-1.rdb", minio.RemoveObjectOptions{}))
		offline.run(t, 0, "backups "+url, damaged+" (group-1.rdb is missing)")
		production.run(t, 1, "rewind --dry-run --from "+url, damaged+" (group-1.rdb is missing)")
		production.run(t, 0, "backup --keep 2 "+url)
		offline.run(t, 0, "backups "+url, intact)
		nextBackup(t, production.addr)
		if strings.Contains(production.run(t, 0, "backups"), damaged) {
			t.Error("the damaged backup is still listed")
		}
	})
	t.Run("only the endpoint changes", func(t *testing.T) {
		before := newestIn(t, production, "s3://")
		production.run(t, 0, "config set backup-endpoint http://"+store.addr)
		if newestIn(t, production, "s3://") == before {
			t.Error("the backup at the former endpoint still counts")
		}
	})
	t.Run("the environment", func(t *testing.T) {
		dir := t.TempDir()
		file := func(name, text string) string {
			nodetest.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			return filepath.Join(dir, name)
		}
		const list, found = "backups " + url, url + "/codis-"
		production.with("AWS_REGION=ap-south-1").run(t, 0, "backup s3://vault/region")
		overTLS := offline.with("AWS_ENDPOINT_URL_S3=" + secure.URL)
		overTLS.with("AWS_CA_BUNDLE="+file("ca", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})))).run(t, 0, list, found)
		overTLS.with("AWS_CA_BUNDLE="+file("ca", "")).run(t, 1, list, dir+"/ca has no PEM certificate")

		bare := offline.with("AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY=", "AWS_PROFILE=", "AWS_CONFIG_FILE=", "AWS_SHARED_CREDENTIALS_FILE=", "HOME="+dir, "CODIS_CONFIG="+file("codis.conf", ""))
		bare.run(t, 1, list, "No AWS credentials were found")
		bare.with("AWS_ACCESS_KEY_ID="+accessKey).run(t, 1, list, "set both")
		for path, cause := range map[string]string{
			dir + "/missing": "no such file", dir: "is a directory", file("syntax", "[default]\n"+secretKey): "delimiter not found",
			file("profile", "[other]"): `"default" does not exist`, file("empty", "[default]"): "no aws_access_key_id",
		} {
			bare.with("AWS_SHARED_CREDENTIALS_FILE="+path).run(t, 1, list, "credentials file "+path, cause)
		}
		bare.with("AWS_SHARED_CREDENTIALS_FILE="+dir+"/profile", "AWS_PROFILE=typo").run(t, 1, list, "AWS_PROFILE is typo")
		file("s3.env", "# the bucket\r\nAWS_ACCESS_KEY_ID="+accessKey+"\nAWS_SECRET_ACCESS_KEY=\""+secretKey+"\"\n")
		bare.run(t, 0, list, found)
		bare.addr = production.addr
		bare.run(t, 0, "backup --verify "+url)
		bare.run(t, 0, "rewind --dry-run --from "+url)
	})
	if n := g.unsummed.Load(); n > 0 {
		t.Errorf("%d uploads had no checksum", n)
	}
}

// TestBackupsFromBeforeARecovery checks that they remain the cluster's own, although its ID changes.
func TestBackupsFromBeforeARecovery(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const url = "s3://vault/c"
	env := []string{"AWS_ENDPOINT_URL_S3=" + newObjectStore(t).EndpointURL().String()}
	c := nodetest.NewCluster(t, 3, []string{resptest.StartRedis(t).Addr})
	own, fresh := shell{c.Addr(0), env}, shell{nodetest.NewCluster(t, 1).Addr(0), env}
	destinations := []string{url, t.TempDir()}
	take := func(value string) {
		nodetest.Retry(t, own.addr, "SET", "k", value)
		for _, to := range destinations {
			if strings.Contains(own.run(t, 0, "backup --keep 2 "+to), "another cluster") {
				t.Errorf("%s counts as shared", to)
			}
		}
	}
	take("first")
	take("second")
	for i := range c.Nodes {
		c.Stop(i)
	}
	nodetest.WantExit(t, 0, "", "recover", "--dir", c.Configs[0].Dir, "--yes")
	c.Start(0)
	nodetest.Retry(t, own.addr, "SET", "k", "mistake")
	if strings.Contains(own.run(t, 0, "rewind --yes --replace --from "+url), "another cluster") {
		t.Error("the rewind warns about the cluster's own backup")
	}
	nodetest.WantGet(t, own.addr, "k", "second")
	take("third")
	for _, to := range destinations {
		if list := own.list(t, to); len(list) != 2 || list[0].ClusterID == list[1].ClusterID {
			t.Errorf("got %v, want one backup from after the recovery and one from before", list)
		}
	}
	fresh.run(t, 0, "restore "+url+" --group "+resptest.StartRedis(t).Addr)
	nodetest.AwaitGet(t, fresh.addr, "k", "third")
}

// TestOverloadedStoreIsRetried fails each kind of request more often than minio-go repeats it.
func TestOverloadedStoreIsRetried(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	target := newGateway(newObjectStore(t))
	var mu sync.Mutex
	seen := map[string]int{}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		kind := r.Method + r.URL.Path + r.URL.Query().Get("partNumber")
		if seen[kind]++; seen[kind] <= 4 && kind != "PUT/vault/large1" {
			w.WriteHeader(http.StatusServiceUnavailable)
			io.WriteString(w, "<Error><Code>SlowDown</Code></Error>")
			return
		}
		target.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	folder, err := bucket.Open("s3://vault", proxy.URL)
	nodetest.Must(t, err)
	for name, size := range map[string]int{"small": 1, "large": 17 << 20} {
		want, path := strings.Repeat("x", size), filepath.Join(t.TempDir(), name)
		nodetest.Must(t, os.WriteFile(path, []byte(want), 0o600))
		nodetest.Must(t, folder.Upload(t.Context(), name, path))
		if got, err := folder.Read(t.Context(), name); err != nil || string(got) != want {
			t.Errorf("%s: got %d bytes and %v", name, len(got), err)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if n := seen["PUT/vault/large1"]; n != 1 || target.unsummed.Load() > 0 {
		t.Errorf("the first part was sent %d times, and %d requests had no checksum", n, target.unsummed.Load())
	}
}
