package bucket

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"github.com/minio/minio-go/v7"

	"codis/raftstore/period"
)

const (
	// attempts is how often minio-go sends a request in quick succession.
	attempts = 4
	// retryLimit is how long a failed request or an interrupted download is retried without progress. The schedule retries whole backups.
	retryLimit = time.Minute
	// Bounds of the backoff between two calls of a request.
	retryMin = 500 * time.Millisecond
	retryMax = 8 * time.Second
)

// do calls request, and repeats it for up to retryLimit while the store is overloaded or unavailable.
func (s *store) do(ctx context.Context, request func(minio.Core) error) error {
	backoff := period.Backoff{Min: retryMin, Max: retryMax}
	var failedAt time.Time
	for {
		err := s.inRegion(request)
		if err == nil {
			s.reached.Store(true)
			return nil
		}
		if failedAt.IsZero() {
			failedAt = time.Now()
		}
		delay := backoff.Next()
		if !s.isTemporary(err) || time.Since(failedAt) > retryLimit || period.Sleep(ctx, delay/2+rand.N(delay/2)) != nil {
			return err
		}
	}
}

// isTemporary reports whether a failed request may succeed later. A connection error counts only if the store has worked before, so that a
// wrong endpoint is reported promptly. After a timeout, minio-go's attempts have already taken longer than retryLimit.
func (s *store) isTemporary(err error) bool {
	if request, ok := errors.AsType[*url.Error](err); ok {
		return s.reached.Load() && !request.Timeout()
	}
	reply, _ := errors.AsType[minio.ErrorResponse](err)
	switch reply.Code { // these can come with the status 200 or 400
	case "SlowDown", "InternalError", "RequestTimeout", "Throttling", "ThrottlingException", "RequestLimitExceeded", "RequestThrottled":
		return true
	}
	code := reply.StatusCode
	return code == http.StatusTooManyRequests || code == http.StatusRequestTimeout ||
		code >= 500 && code != http.StatusNotImplemented && code != http.StatusInsufficientStorage
}

// inRegion calls request, and again if the store replies that the bucket is in another region. The configured region is tried first, because a
// private network may not reach Amazon's global endpoint.
func (s *store) inRegion(request func(minio.Core) error) error {
	err := request(minio.Core{Client: s.client.Load()})
	switch reply := minio.ToErrorResponse(err); reply.Code {
	case "AuthorizationHeaderMalformed", "InvalidRegion", "PermanentRedirect", "TemporaryRedirect", "IllegalLocationConstraintException":
		if s.useRegion(reply.Region) == nil {
			return request(minio.Core{Client: s.client.Load()})
		}
	}
	return err
}
