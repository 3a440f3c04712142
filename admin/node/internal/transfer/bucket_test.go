package transfer_test

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"codis/admin"
	"codis/admin/demo/child"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
	"codis/testdata/lab/inuse"
)

const accessKey, secretKey, region = "codis-test", "a-secret-for-the-bucket", "eu-west-1"

// All processes of this package's tests get these credentials, and never ask a cloud for others.
func init() {
	for name, value := range map[string]string{"AWS_ACCESS_KEY_ID": accessKey, "AWS_SECRET_ACCESS_KEY": secretKey, "AWS_SESSION_TOKEN": "",
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_WEB_IDENTITY_TOKEN_FILE": "", "AWS_ENDPOINT_URL_S3": "http://127.0.0.1:1"} {
		os.Setenv(name, value)
	}
}

// objectStore is a MinIO server with the bucket vault.
type objectStore struct {
	*minio.Client
	t               *testing.T
	lab             *lab.Lab
	path, addr, dir string
	process         *child.Process
}

func newObjectStore(t *testing.T) *objectStore {
	path, err := exec.LookPath(filepath.Join(os.Getenv("CODIS_TEST_SERVERS"), "minio/bin/minio"))
	if err != nil {
		resptest.Unavailable(t, "needs MinIO; run the tests with make test-all: %v", err)
	}
	s := &objectStore{t: t, path: path, addr: nodetest.FreeAddr(t), dir: t.TempDir(), lab: nodetest.NewLab(t)}
	s.Client, err = minio.New(s.addr, &minio.Options{Creds: credentials.NewStaticV4(accessKey, secretKey, ""), MaxRetries: 1, Region: region})
	nodetest.Must(t, err)
	s.start(secretKey)
	nodetest.WaitFor(t, "the bucket", func() error { return s.MakeBucket(t.Context(), "vault", minio.MakeBucketOptions{}) })
	return s
}

func (s *objectStore) start(secret string) {
	var err error
	s.process, err = s.lab.Start(child.Spec{Name: "minio", Path: s.path, Args: []string{"server", "--quiet", "--address", s.addr, s.dir},
		Env: []string{"MINIO_ROOT_USER=" + accessKey, "MINIO_ROOT_PASSWORD=" + secret, "MINIO_SITE_REGION=" + region, "MINIO_UPDATE=off", "MINIO_BROWSER=off", "HOME=" + s.t.TempDir()}})
	nodetest.Must(s.t, err)
}

func (s *objectStore) put(name, content string) {
	_, err := s.PutObject(s.t.Context(), "vault", name, strings.NewReader(content), int64(len(content)), minio.PutObjectOptions{})
	nodetest.Must(s.t, err)
}

func (s *objectStore) objects(prefix string) (list []minio.ObjectInfo) {
	for o := range s.ListObjectsIter(s.t.Context(), "vault", minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		nodetest.Must(s.t, o.Err)
		list = append(list, o)
	}
	return list
}

func awaitBackups(t *testing.T, addr, what string, ok func(admin.Backups) bool) (all admin.Backups) {
	t.Helper()
	nodetest.WaitFor(t, what, func() error {
		reply, err := nodetest.Try(t, addr, "CODIS.JSON", "CODIS.BACKUPS")
		if all = (admin.Backups{}); err == nil && (json.Unmarshal(reply.Str, &all) != nil || !ok(all)) {
			err = errors.New(reply.Text())
		}
		return err
	})
	return all
}

// nextBackup lets the cluster take at least one more backup, and returns the list once none is running.
func nextBackup(t *testing.T, addr string) admin.Backups {
	t.Helper()
	newest := func(all admin.Backups) int64 { return append(all.Backups, admin.StoredBackup{})[0].At }
	before := awaitBackups(t, addr, "the list", func(admin.Backups) bool { return true })
	nodetest.Retry(t, addr, "CODIS.CONFIG", "SET", "backup-every", "1s")
	awaitBackups(t, addr, "a backup", func(all admin.Backups) bool { return newest(all) > newest(before) })
	nodetest.Retry(t, addr, "CODIS.CONFIG", "RESET", "backup-every")
	return awaitBackups(t, addr, "no running backup", func(all admin.Backups) bool { return all.Running == "" })
}

func TestBackupsInABucket(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	store, c := newObjectStore(t), nodetest.StartInUse(t, inuse.Options{MaxMemory: 64 << 20, Fill: 5})
	large := make([]byte, 20<<20) // more than one part of an upload
	rand.Read(large)
	nodetest.Do(t, c.Addr, "MSET", "large", string(large), "user:42:name", "old")
	for i := range 1001 { // more than one page of a listing, before the backups
		store.put(fmt.Sprint("codis/a/", i), "")
	}
	const foreign, interrupted = "codis/codis-20200101T000000.000Z/", "codis/codis-20990101T000000.000Z/"
	store.put(foreign+"cluster.json", `{"cluster_id":"other"}`)

	c.Refuses("config set backup-to s3://vault/codis", "http://127.0.0.1:1: dial", "connection refused")
	c.Refuses("config set backup-to s3://missing backup-endpoint http://"+store.addr, "bucket does not exist")
	c.Refuses("config set backup-to s3://"+accessKey+":"+secretKey+"@vault", "without credentials")
	c.Refuses("config set backup-to backups", "absolute path")
	c.Refuses("config set backup-to s3://vault/"+strings.Repeat("x", 200), "at most 160 bytes")
	c.Run("config set backup-to s3://vault/codis backup-keep 2 backup-endpoint http://" + store.addr)
	first := awaitBackups(t, c.Addr, "the first backup", func(all admin.Backups) bool { return len(all.Backups) == 1 }).Backups[0]
	if !slices.ContainsFunc(store.objects("codis/codis-"), func(o minio.ObjectInfo) bool { return strings.Contains(o.ETag, "-") }) {
		t.Error("no file was uploaded in parts")
	}
	nodetest.WantText(t, c.Run("backups"), first.Location, " MB", "yes", "the next backup")
	nodetest.Do(t, c.Addr, "DEL", "large")
	nodetest.Do(t, c.Addr, "SET", "user:42:name", "new")
	c.Run("rewind --yes --replace --match user:42:* --from " + first.Location)
	nodetest.WantGet(t, c.Addr, "user:42:name", "old")

	// An upload that a crash has interrupted, an outage, and wrong credentials.
	var info struct {
		ClusterID string `json:"cluster_id"`
	}
	nodetest.Must(t, json.Unmarshal(nodetest.Do(t, c.Addr, "CODIS.JSON", "CODIS.INFO").Str, &info))
	store.put(interrupted+"incomplete.lock", fmt.Sprintf(`{"cluster_id":%q,"files":["group-1.rdb","group-2.rdb"]}`, info.ClusterID))
	store.put(interrupted+"group-1.rdb", "REDIS")
	const running = "codis/codis-20980101T000000.000Z/"
	store.put(running+"incomplete.lock", fmt.Sprintf(`{"cluster_id":%q,"manual":true}`, info.ClusterID))
	core := minio.Core{Client: store.Client}
	_, err := core.NewMultipartUpload(t.Context(), "vault", interrupted+"group-2.rdb", minio.PutObjectOptions{})
	nodetest.Must(t, err)
	nodetest.WantText(t, c.Run("backup --verify s3://vault/codis"), first.Location)
	store.process.Kill()
	c.Run("config set backup-every 1s")
	nodetest.AwaitWarning(t, c.Addr, "backup-failing", "connection refused")
	store.start("another-secret")
	nodetest.AwaitWarning(t, c.Addr, "backup-failing", "Check the AWS credentials")
	store.process.Kill()
	store.start(secretKey)
	nextBackup(t, c.Addr)
	uploads, err := core.ListMultipartUploads(t.Context(), "vault", interrupted+"group-2.rdb", "", "", "", 10)
	if left := store.objects(interrupted); err != nil || len(left)+len(uploads.Uploads) > 0 {
		t.Errorf("an interrupted upload has left %v and %v (%v)", left, uploads.Uploads, err)
	}
	if len(store.objects(running)) == 0 {
		t.Error("a scheduled backup has deleted the running upload of a command")
	}

	nodetest.AwaitWarning(t, c.Addr, "backup-shrunk", first.Location) // the large key is gone
	c.Run("backups release")
	nodetest.MakeLeader(t, c.Addr, c.Cluster.Nodes[2].ID)
	nodetest.Do(t, c.Addr, "SET", "last", "write")
	all := nextBackup(t, c.Addr)
	tables := slices.DeleteFunc(store.objects("codis/"), func(o minio.ObjectInfo) bool { return !strings.HasSuffix(o.Key, "cluster.json") })
	if len(all.Backups) != 2 || len(tables) != 3 || tables[0].Key != foreign+"cluster.json" || len(store.objects("codis/a/")) != 1001 {
		t.Errorf("retention has left %+v of %+v", tables, all)
	}
	public := c.Run("history") + c.Run("export") + c.Run("info")
	for _, n := range c.Nodes {
		public += n.Log(t)
	}
	if strings.Contains(public, secretKey) {
		t.Error("the secret key is visible")
	}

	// Another upload's cleanup deletes a file that has already been verified.
	target := httputil.NewSingleHostReverseProxy(store.EndpointURL())
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if dir, ok := strings.CutSuffix(r.URL.Path, "manifest.json"); ok {
			_ = store.RemoveObject(r.Context(), "vault", strings.TrimPrefix(dir, "/vault/")+"group-1.rdb", minio.RemoveObjectOptions{}) // or else the backup succeeds
		}
		target.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	c.Run("config set backup-to s3://vault/damaged backup-endpoint " + proxy.URL)
	nodetest.AwaitWarning(t, c.Addr, "backup-failing", "group-1.rdb was deleted during the upload")
	c.Run("config reset backup-to")

	// The new machines know only the bucket.
	fresh := nodetest.NewSite(t, 3)
	fresh.Run("config set backup-to s3://vault/codis backup-endpoint http://" + store.addr)
	fresh.Refuses("restore s3://vault/codis", "several clusters", all.Backups[0].Location)
	nodetest.Must(t, store.RemoveObject(t.Context(), "vault", foreign+"cluster.json", minio.RemoveObjectOptions{}))
	nodetest.WantText(t, fresh.Run("restore s3://vault/codis --replicas 0"), all.Backups[0].Location)
	nodetest.WantGet(t, fresh.Nodes["n1"].Addr, "last", "write")
}

// TestBackupsInADirectory checks that the nodes take turns, and that a machine takes its backups with it.
func TestBackupsInADirectory(t *testing.T) {
	t.Parallel()
	s, dir := nodetest.NewSite(t, 1, 0, 0), t.TempDir()
	addr := s.Nodes["n1"].Addr
	s.Run("scale --groups 1 --replicas 0")
	s.Fill()
	s.Run("config set backup-keep 2 backup-every 1s backup-to " + dir)
	awaitBackups(t, addr, "three backups", func(all admin.Backups) bool { return len(all.Backups) > 1 && all.Backups[0].Node == "n3" })
	nodetest.AwaitWarning(t, addr, "backup-local")
	s.PowerOff("n2")
	s.Run("config set backup-keep 1")
	all := nextBackup(t, addr)
	for all.Backups[0].Node != "n3" {
		all = nextBackup(t, addr)
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 1 || len(all.Backups) != 1 {
		t.Errorf("retention has left %v of %+v", entries, all)
	}
	s.Run("config reset backup-to")
	s.Run("node remove n2 --force")
	s.Run("node remove n3 --force")
	nodetest.WaitExit(t, s.Nodes["n3"].Process) // otherwise the next command may connect to it
	nodetest.AwaitWarning(t, addr, "no-backup", "are gone")
	nodetest.WantText(t, s.Run("backups"), "its machine is gone")
}
