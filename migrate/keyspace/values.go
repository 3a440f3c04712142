package keyspace

import (
	"context"
	"errors"
	"strconv"
	"time"

	"codis/migrate/mover"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// readTimeout bounds each exchange that reads values.
const readTimeout = 30 * time.Second

func options(t redis.Target) resp.ClientOptions {
	return resp.ClientOptions{Addr: t.Addr, User: t.Auth.User, Password: t.Auth.Password, TLS: t.TLS, Name: "codis-tool", Timeout: readTimeout}
}

// formatFor returns the format in which a master can store the orphans.
func (b *bringer) formatFor(ctx context.Context, home *master) (mover.Format, error) {
	for _, m := range []*master{b.from, home} {
		if m.dialect == nil {
			d, err := mover.AskDialect(ctx, options(m.Target))
			if err != nil {
				return mover.Format{}, err
			}
			m.dialect = []mover.Dialect{d}
		}
	}
	return mover.Negotiate(b.from.dialect, home.dialect), nil
}

// carry reads orphans with the copy engine and stores them on their owner. It returns the names of those that have arrived.
// The engine's commands run inside bringScript, which makes them atomic with the existence check, the deadline and the note.
func (b *bringer) carry(ctx context.Context, home *master, db int, keys [][]byte) (brought [][]byte, err error) {
	format, err := b.formatFor(ctx, home)
	if err != nil {
		return nil, err
	}
	c, err := pipeline.Dial(ctx, options(b.from.Target))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	reader, err := mover.NewReader(ctx, c, format)
	if err != nil {
		return nil, err
	}
	var names, args [][]byte
	size := 0
	flush := func() error {
		some, err := b.bring(ctx, home, db, script{text: bringScript, keys: append([][]byte{b.note}, names...), args: append([][]byte{[]byte(b.token)}, args...)})
		brought, names, args, size = append(brought, some...), nil, nil, 0
		return err
	}
	big, err := reader.Read(ctx, mover.Batch{DB: db, Keys: keys, Big: b.Limits}, func(v mover.Value) error {
		commands, err := v.Commands()
		if unfit, ok := errors.AsType[*mover.KeyError](err); ok {
			b.refuse(v.Key(), db, unfit.Err.Error())
			return nil
		} else if err != nil {
			return err
		}
		names, args = append(names, v.Key()), append(args, []byte(strconv.Itoa(len(commands))))
		for _, command := range commands {
			args = append(append(args, []byte(strconv.Itoa(len(command)))), command...)
			for _, arg := range command {
				size += len(arg)
			}
		}
		if size < bringBytes {
			return nil
		}
		return flush()
	})
	for _, key := range big {
		b.done.Big.add(key, db)
	}
	if err == nil {
		err = flush()
	}
	return brought, err
}
