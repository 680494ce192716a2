# All images of the farm: docs/farm/kubernetes-install.md says how. Nothing has a default that decides what is inside.
#   make wheel
#   BASE_IMAGE=debian@sha256:… CMSIS_NN=../CMSIS-NN TFLM=../tflite-micro REGISTRY=registry.example.com/tinymlaas \
#     docker buildx bake -f deploy/images/docker-bake.hcl --allow fs.read=../CMSIS-NN \
#     --allow fs.read=../tflite-micro --push --metadata-file out/images.json

variable "BASE_IMAGE" {
  default = ""
}

variable "REGISTRY" {
  default = "tinymlaas"
}

variable "VERSION" {
  default = "dev"
}

variable "TAG" {
  default = VERSION
}

variable "REVISION" {
  default = ""
}

variable "SOURCE" {
  default = ""
}

# Trees of sources, as folders; that of TFLM with its third-party headers (docs/models/choose-a-compiler.md).
variable "CMSIS_NN" {
  default = "../CMSIS-NN"
}

variable "TFLM" {
  default = "../tflite-micro"
}

# Less than all of TFLM's library, for a quicker build: "--board nucleo-l4r5zi --operator CONV_2D".
variable "TFLM_PREBUILD" {
  default = ""
}

# The images' time of creation: git log -1 --format=%ct. Registries delete images by their age.
variable "SOURCE_DATE_EPOCH" {
  default = null
}

# Workers are for linux/amd64 only: tflite-micro, which judges modules, has no other wheel.
# The private farm has these platforms too, as Apple silicon would else emulate its sandbox.
variable "SCHEDULER_PLATFORMS" {
  default = "linux/amd64"
}

group "default" {
  targets = ["farm"]
}

target "farm" {
  name = image
  matrix = {
    image = [
      "scheduler", "devices", "private-farm",
      "worker-prepare", "worker-tvm", "worker-tflm", "worker-cmsis-nn", "worker-ethos-u", "worker-iree", "worker-emx",
      "worker-fpga",
    ]
  }
  context = "deploy/images"
  contexts = merge(
    { wheel = "out" },
    contains(["worker-cmsis-nn", "worker-tflm"], image) ? { cmsis-nn = CMSIS_NN } : {},
    image == "worker-tflm" ? { tflm = TFLM } : {},
  )
  args = {
    IMAGE             = image
    BASE_IMAGE        = BASE_IMAGE
    VERSION           = VERSION
    REVISION          = REVISION
    SOURCE            = SOURCE
    SOURCE_DATE_EPOCH = SOURCE_DATE_EPOCH
    TFLM_PREBUILD     = TFLM_PREBUILD
  }
  platforms = split(",", contains(["scheduler", "private-farm"], image) ? SCHEDULER_PLATFORMS : "linux/amd64")
  tags      = ["${REGISTRY}/${image}:${TAG}"]
  attest    = ["type=provenance,mode=max"]
}
