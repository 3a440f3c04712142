package bucket

import (
	"net/http"
	"net/url"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/minio/minio-go/v7"
)

func TestOnlyTemporaryErrorsAreRetriedAndOnlyForAMinute(t *testing.T) {
	refused := &url.Error{Err: syscall.ECONNREFUSED}
	for name, tt := range map[string]struct {
		err              error
		reached, retried bool
	}{
		"SlowDown":            {err: minio.ErrorResponse{StatusCode: http.StatusServiceUnavailable, Code: "SlowDown"}, retried: true},
		"too many requests":   {err: minio.ErrorResponse{StatusCode: http.StatusTooManyRequests}, retried: true},
		"bad gateway":         {err: minio.ErrorResponse{StatusCode: http.StatusBadGateway}, retried: true},
		"the store restarts":  {err: refused, reached: true, retried: true},
		"a wrong endpoint":    {err: refused},
		"missing permissions": {err: minio.ErrorResponse{StatusCode: http.StatusForbidden}, reached: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, began := new(store), time.Now()
			s.reached.Store(tt.reached)
			err := s.do(t.Context(), func(minio.Core) error { return tt.err })
			if took := time.Since(began); err == nil || tt.retried && (took < retryLimit || took > retryLimit+retryMax) || !tt.retried && took > 0 {
				t.Errorf("%s: got %v after %v", name, err, took)
			}
		})
	}
}
