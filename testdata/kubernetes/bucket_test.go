package kubernetes

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// TestBucket switches a release from the backup volume to a bucket, and restores from there into a release whose name is not valid for a Service.
func TestBucket(t *testing.T) {
	c := newCluster(t)
	values := " --set backup.to=s3://vault/codis,backup.secretName=s3,backup.endpoint=" + c.startMinIO()
	c.sh("h codis --set-json '" + `extraEnv=[{"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}]'`) // these pods have no credentials yet
	c.sh("k exec codis-0 -- test -s /etc/ssl/certs/ca-certificates.crt")                                // Amazon S3 needs the public CAs
	c.step("write", func() { c.settle(3, 3) })

	c.sh("h codis --wait" + values)
	c.await(5*time.Minute, "k exec codis-0 -- codis backups | grep 's3://vault/codis/codis-.* yes'")
	c.sh("k get pvc codis-backups; ! k get cronjob codis-backup")
	c.sh("helm -n $NS uninstall codis")

	c.sh("h 2.0-" + strings.Repeat("x", 49) + values + ",groups=0")
	name := c.sh("k get statefulsets -o jsonpath={.items[*].metadata.name}")
	c.job(name, "restore", "codis restore s3://vault/codis")
	c.check(name)
}

// startMinIO starts a server with the bucket vault, puts its credentials in the Secret s3, and returns its URL.
func (c *cluster) startMinIO() string {
	c.Helper()
	const addr = "10.66.0.1:9000" // the machine's address in boot.sh
	user, password := rand.Text(), rand.Text()
	server := exec.CommandContext(c.Context(), filepath.Join(os.Getenv("CODIS_TEST_SERVERS"), "minio/bin/minio"), "server", "--address", addr, c.TempDir())
	server.Env = []string{"MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password, "MINIO_UPDATE=off", "MINIO_BROWSER=off", "HOME=" + c.TempDir()}
	c.must(server.Start())
	c.Cleanup(func() { _ = server.Wait() })
	client, err := minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4(user, password, "")})
	c.must(err)
	c.eventually(time.Minute, func() error { return client.MakeBucket(c.Context(), "vault", minio.MakeBucketOptions{}) })
	c.sh(fmt.Sprintf("k create secret generic s3 --from-literal={AWS_ACCESS_KEY_ID=%s,AWS_SECRET_ACCESS_KEY=%s,AWS_EC2_METADATA_DISABLED=true}", user, password))
	return "http://" + addr
}
