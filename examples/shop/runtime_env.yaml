# On several nodes, both directories must be on a file system that all of them share.
env_vars:
  RAYRDMA_STORAGE_PATH: /var/tmp/shop/actors
  SHOP_PROVIDERS_DIR: /var/tmp/shop/providers
  SHOP_PAYMENTS_URL: http://127.0.0.1:8400
