# The image of raycluster.yaml with rayrdma installed, for jobs that upload no files. Build it from the checkout:
#   docker build -f clusters/manifests/Dockerfile -t YOUR-REGISTRY/rayrdma .
FROM rayproject/ray:2.61.0-py314
COPY --chown=ray . /home/ray/rayrdma
RUN pip install --no-cache-dir '/home/ray/rayrdma[lab]'
