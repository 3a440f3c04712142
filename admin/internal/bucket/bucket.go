// Package bucket stores files in S3 or a compatible object store. It uses minio-go, which signs the requests and finds
// the credentials. Package backup calls it.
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
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"codis/raftstore/period"
)

const scheme = "s3://"

// IsDenied reports whether the store has refused a request because of its permissions or retention policy.
func IsDenied(err error) bool {
	reply, _ := errors.AsType[minio.ErrorResponse](err)
	return reply.StatusCode == http.StatusForbidden || reply.StatusCode == http.StatusMethodNotAllowed
}

// IsURL reports whether a location is in a bucket.
func IsURL(location string) bool { return strings.HasPrefix(strings.ToLower(location), scheme) }

// Folder is a prefix in a bucket. Names are relative to it.
type Folder struct {
	*store
	bucket, prefix string
}

// store is the client that a Folder shares with its subfolders.
type store struct {
	host    string
	options minio.Options
	chain   *chain
	client  atomic.Pointer[minio.Client]
	// reached is set once a request has succeeded.
	reached atomic.Bool
}

// useRegion creates the client. Without a region, it asks the store for that of the bucket.
func (s *store) useRegion(region string) error {
	options := s.options
	options.Region = region
	client, err := minio.New(s.host, &options)
	if err != nil {
		return err
	}
	// minio-go defaults to Amazon's dual-stack names, which bypass private VPC endpoints.
	client.SetS3EnableDualstack(strings.Contains(s.host, ".dualstack.") || strings.EqualFold(os.Getenv("AWS_USE_DUALSTACK_ENDPOINT"), "true"))
	s.client.Store(client)
	return nil
}

// Open returns the folder at a URL such as s3://bucket/prefix, without contacting it. An empty endpoint selects that of the AWS variables, or
// else Amazon S3. Its errors do not quote their input, which may contain a secret.
func Open(location, endpoint string) (Folder, error) {
	f, at, err := parse(location, endpoint)
	if err != nil {
		return Folder{}, err
	}
	transport, err := newTransport(at.Scheme)
	if err != nil {
		return Folder{}, err
	}
	f.store = &store{host: at.Host, chain: newChain()}
	f.options = minio.Options{Creds: credentials.New(f.chain), Secure: at.Scheme == "https", MaxRetries: attempts, Transport: transport}
	return f, f.useRegion(cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")))
}

// CheckSyntax returns an error unless Open accepts the arguments.
func CheckSyntax(location, endpoint string) error {
	_, _, err := parse(location, endpoint)
	return err
}

func parse(location, endpoint string) (Folder, *url.URL, error) {
	bucket, prefix, _ := strings.Cut(location[len(scheme):], "/")
	if strings.ContainsAny(location, "@?") || strings.Contains(bucket, ":") || bucket == "" {
		return Folder{}, nil, errors.New("expected s3://BUCKET/PREFIX, without credentials or options; see codis docs backup")
	}
	endpoint = cmp.Or(endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "s3.amazonaws.com")
	if !strings.Contains(endpoint, "://") {
		endpoint = "https://" + endpoint
	}
	at, err := url.Parse(endpoint)
	if err != nil || at.Host == "" || at.User != nil || at.RawQuery != "" || strings.Trim(at.Path, "/") != "" || at.Scheme != "http" && at.Scheme != "https" {
		return Folder{}, nil, errors.New("expected an endpoint such as https://HOST:PORT, without credentials or a path")
	}
	return Folder{bucket: bucket, prefix: strings.Trim(prefix, "/")}, at, nil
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
	if verb == "delete" && IsDenied(err) { // this may be intended, so it needs no remedy
		return fmt.Errorf("delete %s/%s: %w", f, name, err)
	}
	if request, ok := errors.AsType[*url.Error](err); ok { // omit the long URL, because the cluster stores only the start of the message
		err = fmt.Errorf("%s: %w", f.client.Load().EndpointURL(), request.Err)
	}
	switch minio.ToErrorResponse(err).Code {
	case "NoSuchKey":
		err = os.ErrNotExist
	case "AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch":
		err = fmt.Errorf("%w %s", err, f.chain.advice())
	}
	return fmt.Errorf("%s %s/%s: %w", verb, f, name, err)
}

// List returns the names of all objects.
func (f Folder) List(ctx context.Context) (names []string, _ error) {
	err := f.do(ctx, func(c minio.Core) error {
		names = nil
		for o := range c.ListObjectsIter(ctx, f.bucket, minio.ListObjectsOptions{Prefix: f.key(""), Recursive: true}) {
			if o.Err != nil {
				return o.Err
			}
			names = append(names, strings.TrimPrefix(o.Key, f.key("")))
		}
		return ctx.Err()
	})
	if err != nil {
		return nil, f.explain("list", "", err)
	}
	return names, nil
}

// putOptions adds a checksum to each request, which a bucket with Object Lock requires. Content-MD5 is the one that all stores accept.
func putOptions() minio.PutObjectOptions {
	return minio.PutObjectOptions{ContentType: "application/octet-stream", SendContentMd5: true}
}

// Write stores a small object.
func (f Folder) Write(ctx context.Context, name string, content []byte) error {
	return f.explain("write", name, f.do(ctx, func(c minio.Core) error {
		_, err := c.Client.PutObject(ctx, f.bucket, f.key(name), bytes.NewReader(content), int64(len(content)), putOptions())
		return err
	}))
}

// Copy writes an object's content to w, which is a file or cannot fail. It resumes an interrupted download, unless the object has changed.
func (f Folder) Copy(ctx context.Context, w io.Writer, name string) error {
	var options minio.GetObjectOptions
	var copied int64
	var progressed time.Time // zero until the download has begun
	for {
		delay := time.Second
		err := f.do(ctx, func(c minio.Core) error {
			body, object, _, err := c.GetObject(ctx, f.bucket, f.key(name), options)
			if err != nil {
				return err
			}
			defer body.Close()
			_ = options.SetMatchETag(object.ETag) // without an ETag, the backup's checksums reveal a change
			n, err := io.Copy(w, body)
			if copied += n; n > 0 || progressed.IsZero() {
				progressed, delay = time.Now(), 0
				options.Set("Range", fmt.Sprintf("bytes=%d-", copied))
			}
			return err
		})
		permanent := errors.As(err, new(*os.PathError)) || minio.ToErrorResponse(err).StatusCode/100 == 4
		if err == nil || permanent || time.Since(progressed) > retryLimit || period.Sleep(ctx, delay) != nil {
			return f.explain("read", name, err)
		}
	}
}

// Read returns a small object.
func (f Folder) Read(ctx context.Context, name string) ([]byte, error) {
	var content bytes.Buffer
	err := f.Copy(ctx, &content, name)
	return content.Bytes(), err
}

// Delete deletes an object, if it exists, and the parts of its unfinished uploads.
func (f Folder) Delete(ctx context.Context, name string) error {
	return f.explain("delete", name, f.do(ctx, func(c minio.Core) error {
		_ = c.RemoveIncompleteUpload(ctx, f.bucket, f.key(name)) // it needs further permissions, and not every store has it
		return c.RemoveObject(ctx, f.bucket, f.key(name), minio.RemoveObjectOptions{})
	}))
}
