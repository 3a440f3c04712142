// Package bucket stores files in S3 or a compatible object store. It uses minio-go, which signs the requests, splits large files into
// parts and finds the credentials. Package backup calls it.
package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	scheme = "s3://"
	// retries bounds the attempts of one request. The schedule retries whole backups.
	retries = 4
	// roleTimeout bounds the request for an instance's or pod's role, which nothing answers outside a cloud.
	roleTimeout = 2 * time.Second
)

// IsURL reports whether a location is in a bucket.
func IsURL(location string) bool { return strings.HasPrefix(strings.ToLower(location), scheme) }

// Folder is a prefix in a bucket. Names are relative to it.
type Folder struct {
	client         *minio.Client
	bucket, prefix string
}

// Open returns the folder at a URL such as s3://bucket/prefix, without contacting it. An empty endpoint selects that of the AWS variables, or
// else Amazon S3. Its errors do not quote their input, which may contain a secret.
func Open(location, endpoint string) (Folder, error) {
	bucket, prefix, _ := strings.Cut(location[len(scheme):], "/")
	if strings.ContainsAny(location, "@?") || strings.Contains(bucket, ":") || bucket == "" {
		return Folder{}, errors.New("expected s3://BUCKET/PREFIX, without credentials or options; see codis docs backup")
	}
	endpoint = cmp.Or(endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "s3.amazonaws.com")
	if !strings.Contains(endpoint, "://") {
		endpoint = "https://" + endpoint
	}
	at, err := url.Parse(endpoint)
	if err != nil || at.User != nil || at.RawQuery != "" || strings.Trim(at.Path, "/") != "" || at.Scheme != "http" && at.Scheme != "https" {
		return Folder{}, errors.New("expected an endpoint such as https://HOST:PORT, without credentials or a path")
	}
	providers := []credentials.Provider{new(credentials.EnvAWS), new(credentials.FileAWSCredentials)}
	if !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") || os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		providers = append(providers, &credentials.IAM{Client: &http.Client{Timeout: roleTimeout}})
	}
	transport, err := newTransport(at.Scheme)
	if err != nil {
		return Folder{}, err
	}
	client, err := minio.New(at.Host, &minio.Options{Creds: credentials.NewChainCredentials(providers), Secure: at.Scheme == "https",
		Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")), MaxRetries: retries, Transport: transport})
	return Folder{client, bucket, strings.Trim(prefix, "/")}, err
}

// Sub returns a folder within f.
func (f Folder) Sub(name string) Folder {
	f.prefix = f.key(name)
	return f
}

// String returns the folder's URL.
func (f Folder) String() string { return strings.TrimSuffix(scheme+f.bucket+"/"+f.prefix, "/") }

func (f Folder) key(name string) string { return strings.TrimPrefix(f.prefix+"/"+name, "/") }

// explain names the operation that has failed, and the likely remedy. A missing object gives os.ErrNotExist.
func (f Folder) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	if request, ok := errors.AsType[*url.Error](err); ok { // omit the long URL, because the cluster stores only the start of the message
		err = fmt.Errorf("%s: %w", f.client.EndpointURL(), request.Err)
	}
	switch minio.ToErrorResponse(err).Code {
	case "NoSuchKey":
		err = os.ErrNotExist
	case "AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch":
		err = fmt.Errorf("%w Check the AWS credentials and their permissions", err)
	}
	return fmt.Errorf("%s %s/%s: %w", verb, f, name, err)
}

// List returns the names of all objects.
func (f Folder) List(ctx context.Context) (names []string, _ error) {
	for o := range f.client.ListObjectsIter(ctx, f.bucket, minio.ListObjectsOptions{Prefix: f.key(""), Recursive: true}) {
		if o.Err != nil {
			return nil, f.explain("list", "", o.Err)
		}
		names = append(names, strings.TrimPrefix(o.Key, f.key("")))
	}
	return names, ctx.Err()
}

// Write stores a small object.
func (f Folder) Write(ctx context.Context, name string, content []byte) error {
	_, err := f.client.PutObject(ctx, f.bucket, f.key(name), bytes.NewReader(content), int64(len(content)), minio.PutObjectOptions{})
	return f.explain("write", name, err)
}

// Upload stores a file. It reads each part from the file as it sends it.
func (f Folder) Upload(ctx context.Context, name, path string) error {
	_, err := f.client.FPutObject(ctx, f.bucket, f.key(name), path, minio.PutObjectOptions{ContentType: "application/octet-stream"})
	return f.explain("write", name, err)
}

// Copy writes an object's content to w.
func (f Folder) Copy(ctx context.Context, w io.Writer, name string) error {
	o, err := f.client.GetObject(ctx, f.bucket, f.key(name), minio.GetObjectOptions{})
	if err == nil {
		defer o.Close()
		_, err = io.Copy(w, o)
	}
	return f.explain("read", name, err)
}

// Read returns a small object.
func (f Folder) Read(ctx context.Context, name string) ([]byte, error) {
	var content bytes.Buffer
	err := f.Copy(ctx, &content, name)
	return content.Bytes(), err
}

// Delete deletes an object, if it exists, and the parts of its unfinished uploads.
func (f Folder) Delete(ctx context.Context, name string) error {
	_ = f.client.RemoveIncompleteUpload(ctx, f.bucket, f.key(name)) // it needs further permissions, and not every store has it
	return f.explain("delete", name, f.client.RemoveObject(ctx, f.bucket, f.key(name), minio.RemoveObjectOptions{}))
}
