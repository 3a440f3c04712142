package bucket

import (
	"context"
	"net"
	"net/http"
	"testing"
	"time"
)

// TestDualStackNamesAreOptIn only signs a URL, which sends no request if the region and the credentials are known.
func TestDualStackNamesAreOptIn(t *testing.T) {
	for name, value := range map[string]string{"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "eu-west-1", "AWS_EC2_METADATA_DISABLED": "true", "AWS_CA_BUNDLE": ""} {
		t.Setenv(name, value)
	}
	for chosen, want := range map[string]string{"": "vault.s3.eu-west-1.amazonaws.com", "true": "vault.s3.dualstack.eu-west-1.amazonaws.com"} {
		t.Setenv("AWS_USE_DUALSTACK_ENDPOINT", chosen)
		f, err := Open("s3://vault", "s3.amazonaws.com")
		if err != nil {
			t.Fatal(err)
		}
		f.options.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
		if got, err := f.client.Load().PresignedGetObject(t.Context(), f.bucket, "file", time.Minute, nil); err != nil || got.Host != want {
			t.Errorf("got %v and %v, want the host %s", got, err, want)
		}
	}
}
