package bucket

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"codis/admin/textfile"
)

// roleTimeout bounds the request for an instance's or pod's role, which nothing answers outside a cloud.
const roleTimeout = 2 * time.Second

// LoadEnvironment sets the variables of a systemd environment file that the process lacks. It does nothing if the file is missing, or if
// the process's own variables select credentials, because those of two accounts must not be mixed.
func LoadEnvironment(path string) error {
	if cmp.Or(os.Getenv("AWS_ACCESS_KEY_ID"), os.Getenv("AWS_PROFILE"), os.Getenv("AWS_SHARED_CREDENTIALS_FILE")) != "" {
		return nil
	}
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	text, err := textfile.Decode(data)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	variables := map[string]string{}
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		name, value, ok := strings.Cut(line, "=")
		if !ok || len(strings.Fields(name)) != 1 { // systemd skips such a line too
			err = cmp.Or(err, fmt.Errorf("%s, line %d: expected NAME=VALUE", path, i+1))
			continue
		}
		if value = strings.TrimSpace(value); len(value) > 1 && (value[0] == '"' || value[0] == '\'') && value[len(value)-1] == value[0] {
			value = value[1 : len(value)-1]
		}
		variables[strings.TrimSpace(name)] = value
	}
	for name, value := range variables {
		if os.Getenv(name) == "" {
			err = errors.Join(err, os.Setenv(name, value))
		}
	}
	return err
}

// chain wraps minio-go's chain of credential providers, which drops their errors and continues anonymously.
type chain struct {
	credentials.Chain
	anonymous atomic.Bool
}

func newChain() *chain {
	c := new(chain)
	c.Providers = []credentials.Provider{new(credentials.EnvAWS), new(credentials.FileAWSCredentials)}
	if !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") || os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		c.Providers = append(c.Providers, &credentials.IAM{Client: &http.Client{Timeout: roleTimeout}})
	}
	return c
}

// RetrieveWithCredContext returns anonymous credentials only if none are configured.
func (c *chain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	v, err := c.Chain.RetrieveWithCredContext(cc)
	if c.anonymous.Store(v.SignerType.IsAnonymous()); v.SignerType.IsAnonymous() {
		err = checkConfigured()
	}
	return v, err
}

// advice returns what to do about a denied request.
func (c *chain) advice() string {
	if c.anonymous.Load() {
		return "No AWS credentials were found; see codis docs backup"
	}
	if err := checkConfigured(); err != nil {
		return fmt.Sprintf("The machine's role was used, because of the %v", err)
	}
	return "Check the AWS credentials and their permissions"
}

// checkConfigured returns why the credentials in the variables or files are unusable. It returns nil if there are none.
func checkConfigured() error {
	if v, _ := new(credentials.EnvAWS).RetrieveWithCredContext(nil); !v.SignerType.IsAnonymous() {
		return nil
	} else if v.AccessKeyID+v.SecretAccessKey != "" {
		return errors.New("incomplete credentials: set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	v, err := new(credentials.FileAWSCredentials).RetrieveWithCredContext(nil)
	if v.AccessKeyID != "" {
		return nil
	}
	home, _ := os.UserHomeDir()
	var files []string
	for _, f := range []struct{ variable, name string }{{"AWS_SHARED_CREDENTIALS_FILE", "credentials"}, {"AWS_CONFIG_FILE", "config"}} {
		path := cmp.Or(os.Getenv(f.variable), filepath.Join(home, ".aws", f.name))
		if _, err := os.ReadFile(path); err == nil {
			files = append(files, path)
		} else if os.Getenv(f.variable) != "" || !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("unusable credentials file %s: %v", path, errors.Unwrap(err))
		}
	}
	if files == nil {
		return nil
	}
	cause := fmt.Sprintf("profile %s has no aws_access_key_id", cmp.Or(os.Getenv("AWS_PROFILE"), "default"))
	if err != nil { // a syntax error also quotes the line, which may hold a secret
		cause, _, _ = strings.Cut(err.Error(), ":")
		cause, _, _ = strings.Cut(cause, " from ")
	}
	if profile := os.Getenv("AWS_PROFILE"); profile != "" {
		cause += " (AWS_PROFILE is " + profile + ")"
	}
	return fmt.Errorf("unusable credentials file %s: %s", strings.Join(files, " or "), cause)
}
