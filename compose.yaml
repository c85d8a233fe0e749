# Three replicas of the example project, which find each other by the name of their service and are one cluster:
#
#     docker compose up --build --scale dref-example=3
#
# `docker compose ps` shows at which ports of this machine they are, from 8000 on. To join the chat of their page:
#
#     docker compose exec dref-example python -m django chat
#
# `docker compose down --volumes` removes everything. See docs/operations/raft.md.
#
# If you add a service for workers or jobs, give it the replicas' environment and `DREF_NODE_ROLE: client`.

x-example: &example
  build: .
  read_only: true
  tmpfs: /tmp  # for files of your own, such as a backup

services:
  # The database has users, sessions and articles; the refs are not in it.
  migrate:
    <<: *example
    command: ["python", "-m", "django", "migrate", "--verbosity", "0"]
    environment:
      DREF_DEMO_DIR: /data/database
      # Creates admin, owner and other staff with the password "demo". Keep the ports below on 127.0.0.1.
      DREF_DEMO_USERS: "yes"
    volumes:
      - database:/data/database

  dref-example:
    <<: *example
    depends_on:
      migrate:
        condition: service_completed_successfully
    deploy:
      replicas: 3  # as many as found the cluster; it stays usable with two of them, and more may come
    environment:
      DREF_DEMO_BACKEND: raft
      DREF_DEMO_DIR: /data/database
      # All replicas know it, and nobody else should. Set it in the environment or in a file .env beside this one.
      DREF_DEMO_SECRET: ${DREF_DEMO_SECRET:-known to everybody, for a demo on one machine}
      DREF_NODE_SERVICES: dref-example  # all addresses of this name are nodes
      DREF_DATA_DIR: /data/node
    volumes:
      - /data/node  # each replica has its own
      - database:/data/database
    ports:
      - "127.0.0.1:${DREF_DEMO_PORTS:-8000-8009}:8000"  # each replica takes one
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - import urllib.request; urllib.request.urlopen("http://127.0.0.1:8000/health/", timeout=4)
      interval: 10s
      timeout: 5s
      start_period: 30s
    stop_grace_period: 15s
    restart: unless-stopped

volumes:
  database:
